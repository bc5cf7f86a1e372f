//! A peer's zone and a summary of the names that it downloads, as a tag in the version of its census record.
//! It decides whom a peer dials first and whom a server expects to report, and grants nothing.

use crate::wire::labels::Labels;
use crate::wire::status::{NameKey, SERVER_SUFFIX};
use crate::wire::zone::ZoneId;

/// The peer downloads every name.
const ALL: u8 = 1;
/// The filter has the literal prefix or suffix of patterns.
const AFFIXES: u8 = 2;
/// The peer has a pattern without either.
const OPAQUE: u8 = 4;
/// The peer has a bandwidth limit.
const LIMITED: u8 = 8;
/// The peer runs in a server's process.
const HOSTED: u8 = 16;
const AFFIX_LENGTHS: [usize; 6] = [1, 2, 4, 8, 16, 32];
/// Hexadecimal digits of the zone and the flags. The filter follows, without leading zeros.
const HEAD_DIGITS: usize = 8;

/// The default downloads nothing and has no zone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Advert {
    pub zone: Option<ZoneId>,
    flags: u8,
    /// A Bloom filter of deployed names, affixes and labels, with three bits per key.
    filter: u128,
}

/// The keys by which adverts match one file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    name: Option<u128>,
    affixes: Vec<u128>,
    labels: u128,
}

/// Whether a peer downloads a file. Sorts the best source first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Likelihood {
    Likely,
    Possible,
    Unlikely,
}

impl Advert {
    pub fn add_all_names(&mut self) {
        self.flags |= ALL;
    }

    pub fn add_name(&mut self, name: NameKey) {
        self.filter |= key(b'n', &name.0);
    }

    /// Adds the longer of a glob pattern's literal ends.
    pub fn add_pattern(&mut self, pattern: &str) {
        let prefix = pattern.split(['*', '?', '[']).next().unwrap_or_default();
        // `**/` also matches nothing.
        let suffix = pattern.rsplit(['*', '?', ']']).next().unwrap_or_default().trim_start_matches('/');
        let longest = if prefix.len() > suffix.len() { prefixes(prefix).last() } else { suffixes(suffix).last() };
        self.flags |= if longest.is_some() { AFFIXES } else { OPAQUE };
        self.filter |= longest.unwrap_or(0);
    }

    pub fn add_labels(&mut self, labels: &Labels) {
        self.filter |= label_keys(labels);
    }

    pub fn set_limited(&mut self) {
        self.flags |= LIMITED;
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.flags & LIMITED != 0
    }

    pub fn set_hosted(&mut self) {
        self.flags |= HOSTED;
    }

    pub fn is_hosted(&self) -> bool {
        self.flags & HOSTED != 0
    }

    /// Returns the version for a census record.
    pub fn tag(&self, release: &str, is_server: bool) -> String {
        let head = ZoneId::to_bits(self.zone) | u32::from(self.flags);
        format!("{release}+{head:0HEAD_DIGITS$x}{:x}{}", self.filter, if is_server { SERVER_SUFFIX } else { "" })
    }

    /// Splits the version of a census record into the release and the advert, if it has one.
    pub fn split(version: &str) -> (&str, Option<Self>) {
        let mut parts = version.split('+');
        let release = parts.next().unwrap_or_default();
        let parse = |tag: &str| {
            let (head, filter) = tag.split_at_checked(HEAD_DIGITS)?;
            let head = u32::from_str_radix(head, 16).ok()?;
            let [.., flags] = head.to_be_bytes();
            Some(Self { zone: ZoneId::from_bits(head), flags, filter: u128::from_str_radix(filter, 16).ok()? })
        };
        (release, parts.next().and_then(parse))
    }

    pub(crate) fn likelihood(&self, query: &Query) -> Likelihood {
        let has = |key: &u128| self.filter & key == *key;
        let selects = self.flags & ALL != 0
            || query.name.iter().any(has)
            || (self.flags & AFFIXES != 0 && query.affixes.iter().any(has));
        match (selects, has(&query.labels)) {
            (true, true) => Likelihood::Likely,
            (false, true) if self.flags & OPAQUE != 0 => Likelihood::Possible,
            _ => Likelihood::Unlikely,
        }
    }
}

impl Query {
    /// `name` is in composed Unicode. `readers` is the selector of a confidential name.
    pub fn new(deployed_as: Option<NameKey>, name: &str, readers: Option<&Labels>) -> Self {
        Self {
            name: deployed_as.map(|name| key(b'n', &name.0)),
            affixes: prefixes(name).chain(suffixes(name)).collect(),
            labels: readers.map_or(0, label_keys),
        }
    }
}

fn key(kind: u8, bytes: &[u8]) -> u128 {
    let [a, b, c, ..] = *blake3::Hasher::new().update(&[kind]).update(bytes).finalize().as_bytes();
    [a, b, c].into_iter().fold(0, |bits, byte| bits | 1 << (byte % 128))
}

fn prefixes(text: &str) -> impl Iterator<Item = u128> {
    AFFIX_LENGTHS.into_iter().map_while(|len| Some(key(b'p', text.as_bytes().get(..len)?)))
}

fn suffixes(text: &str) -> impl Iterator<Item = u128> {
    AFFIX_LENGTHS.into_iter().map_while(|len| Some(key(b's', text.as_bytes().get(text.len().checked_sub(len)?..)?)))
}

fn label_keys(labels: &Labels) -> u128 {
    labels.iter().fold(0, |bits, label| bits | key(b'l', label.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::Likelihood::{Likely, Possible, Unlikely};
    use super::*;
    use crate::wire::frame::MAX_VERSION_BYTES;
    use crate::wire::zone::Zone;

    fn name_key(name: &str) -> NameKey {
        NameKey::new(&"ci".parse().unwrap(), name)
    }

    fn query(name: &str, readers: Option<&str>) -> Query {
        Query::new(Some(name_key(name)), name, readers.map(|text| text.parse().unwrap()).as_ref())
    }

    #[test]
    fn tag_round_trips_and_fits_a_census_record() {
        let mut advert = Advert { zone: Some("a".parse::<Zone>().unwrap().id()), ..Advert::default() };
        advert.add_name(name_key("web"));
        assert_eq!(advert.tag("0.3.0", false), "0.3.0+17762f00200000000000000000000200004");
        advert.filter = u128::MAX;
        let version = advert.tag("10.20.30-rc.10", true);
        assert!(version.len() <= MAX_VERSION_BYTES && version.ends_with(SERVER_SUFFIX), "{version}");
        assert_eq!(Advert::split(&version), ("10.20.30-rc.10", Some(advert)));
        for version in ["0.2.0", "0.2.0+server", "0.2.0+", "0.2.0+00000000", "0.2.0+0000000ü1"] {
            assert_eq!(Advert::split(version), ("0.2.0", None), "{version}");
        }
    }

    #[test]
    fn patterns_match_by_their_literal_ends() {
        for (pattern, name, expected) in [
            ("*.conf", "web/nginx.conf", Likely),
            ("*.conf", "web/nginx.tar", Unlikely),
            ("models/*", "models/small", Likely),
            ("models/*", "web/nginx", Unlikely),
            ("**/key", "key", Likely),
            ("größe-[0-9]", "größe-1", Likely),
            ("[]]x", "]x", Likely),
            ("app", "app", Likely),
            ("*app*", "web", Possible),
        ] {
            let mut advert = Advert::default();
            advert.add_pattern(pattern);
            assert_eq!(advert.likelihood(&query(name, None)), expected, "{pattern} for {name}");
        }
    }

    #[test]
    fn confidential_name_matches_only_its_readers() {
        let mut advert = Advert::default();
        advert.add_all_names();
        advert.add_labels(&"role=db,env=prod".parse().unwrap());
        assert_eq!(advert.likelihood(&query("tls", Some("role=db"))), Likely);
        assert_eq!(advert.likelihood(&query("tls", Some("role=web,env=prod"))), Unlikely);
    }

    #[test]
    fn ten_deployments_match_few_other_names() {
        let mut advert = Advert::default();
        (0..10).for_each(|number| advert.add_name(name_key(&number.to_string())));
        let is_match = |number: &u32| advert.likelihood(&query(&number.to_string(), None)) == Likely;
        assert!((0..10).all(|number| is_match(&number)));
        assert!((10..5010).filter(is_match).count() < 100);
    }
}
