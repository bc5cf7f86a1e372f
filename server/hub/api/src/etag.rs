//! Entity tag parsing (RFC 9110, section 8.8.3). A file's strong `ETag` is its quoted version number.
//!
//! The tag of its metadata is `"VERSION-HASH"`: caches compare all of it, and preconditions on the file only the version.

use axum::http::{HeaderMap, HeaderName};
use grapevine_storage::store::precondition::Versions;
use shared::ids::Version;

const HASH_DIGITS: usize = 32;

/// Formats the `ETag` of a file version.
pub(crate) fn of(version: Version) -> String {
    format!("\"{version}\"")
}

/// Formats the quoted tag of a JSON response. Pass `version` if the response describes that file version.
pub(crate) fn of_json(body: &[u8], version: Option<Version>) -> String {
    let prefix = version.map_or_default(|version| format!("{version}-"));
    format!("\"{prefix}{:.HASH_DIGITS$}\"", blake3::hash(body).to_hex().as_str())
}

/// The value of an `If-Match` or `If-None-Match` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Tags {
    /// The wildcard `*`.
    Any,
    /// A list of tags. Empty for a malformed header, which therefore matches nothing.
    Listed(Vec<Tag>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tag {
    is_weak: bool,
    /// The tag value, including its quotes.
    opaque: Vec<u8>,
}

impl Tags {
    /// Parses the header `name`, or returns `None` if it is absent.
    pub(crate) fn read(headers: &HeaderMap, name: &HeaderName) -> Option<Self> {
        let lines: Vec<&[u8]> = headers.get_all(name).iter().map(axum::http::HeaderValue::as_bytes).collect();
        if lines.is_empty() {
            return None;
        }
        // Repeated header lines form one list.
        let all = lines.join(&b',');
        if all.trim_ascii() == b"*" {
            return Some(Self::Any);
        }
        Some(Self::Listed(list(&all).unwrap_or_default()))
    }

    /// Returns the versions that match by strong comparison (`If-Match`), which ignores weak tags.
    pub(crate) fn strong_versions(&self) -> Versions {
        self.versions(|tag| !tag.is_weak)
    }

    /// Returns the versions that match by weak comparison (`If-None-Match`).
    pub(crate) fn weak_versions(&self) -> Versions {
        self.versions(|_tag| true)
    }

    fn versions(&self, include: impl Fn(&Tag) -> bool) -> Versions {
        match self {
            Self::Any => Versions::Any,
            Self::Listed(tags) => {
                Versions::OneOf(tags.iter().filter(|tag| include(tag)).filter_map(Tag::version).collect())
            }
        }
    }

    /// Returns whether the quoted tag `opaque` matches by weak comparison.
    pub(crate) fn have(&self, opaque: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Listed(tags) => tags.iter().any(|tag| tag.opaque == opaque.as_bytes()),
        }
    }
}

impl Tag {
    /// Parses exactly one entity tag.
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let mut rest = value.trim_ascii();
        tag(&mut rest).filter(|_| rest.is_empty())
    }

    /// Returns the file version that this tag identifies, unless the tag is weak.
    pub(crate) fn strong_version(&self) -> Option<Version> {
        if self.is_weak { None } else { self.version() }
    }

    fn version(&self) -> Option<Version> {
        let text = std::str::from_utf8(self.opaque.strip_prefix(b"\"")?.strip_suffix(b"\"")?).ok()?;
        let is_hash = |hash: &str| hash.len() == HASH_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = text.split_once('-').filter(|(_, hash)| is_hash(hash)).map_or(text, |(number, _)| number);
        // Tags are opaque: `+1` and `01` do not match `1`.
        number.parse().ok().filter(|version: &Version| version.to_string() == number)
    }
}

/// Parses a comma-separated list of entity tags, skipping empty elements (RFC 9110, section 5.6.1.2).
fn list(mut rest: &[u8]) -> Option<Vec<Tag>> {
    let mut tags = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        match rest.first() {
            None => return Some(tags),
            Some(b',') => {}
            Some(_) => {
                tags.push(tag(&mut rest)?);
                rest = rest.trim_ascii_start();
            }
        }
        match rest.split_first() {
            None => return Some(tags),
            Some((b',', more)) => rest = more,
            Some(_) => return None,
        }
    }
}

/// Consumes one tag, `[ "W/" ] DQUOTE *etagc DQUOTE`, from the start of `rest`.
fn tag(rest: &mut &[u8]) -> Option<Tag> {
    let (is_weak, quoted) = rest.strip_prefix(b"W/").map_or((false, *rest), |quoted| (true, quoted));
    let inner = quoted.strip_prefix(b"\"")?;
    let length = inner.iter().position(|byte| *byte == b'"')?;
    let is_opaque = |byte: &u8| *byte == 0x21 || (0x23..=0x7e).contains(byte) || *byte >= 0x80;
    let (opaque, more) = quoted.split_at_checked(length + 2)?;
    *rest = more;
    inner.iter().take(length).all(is_opaque).then(|| Tag { is_weak, opaque: opaque.to_vec() })
}

#[cfg(test)]
mod tests {
    use axum::http::header;

    use super::*;

    fn tags(lines: &[&str]) -> Tags {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(header::IF_MATCH, line.parse().unwrap());
        }
        Tags::read(&headers, &header::IF_MATCH).unwrap()
    }

    fn strong(lines: &[&str]) -> Versions {
        tags(lines).strong_versions()
    }

    fn versions(numbers: &[u64]) -> Versions {
        Versions::OneOf(numbers.iter().map(|number| Version(*number)).collect())
    }

    #[test]
    fn parsing_follows_the_rfc_grammar() {
        assert_eq!(strong(&["\"3\""]), versions(&[3]));
        assert_eq!(strong(&["\"1\", \"2\""]), versions(&[1, 2]));
        assert_eq!(strong(&[" , \"1\"\t,,\"2\" ,"]), versions(&[1, 2]));
        assert_eq!(strong(&["\"1\"", "\"2\""]), versions(&[1, 2]));
        assert_eq!(strong(&[&of_json(b"{}", Some(Version(3))), &of_json(b"{}", None), "\"4-5\""]), versions(&[3]));
        assert_eq!(strong(&["*"]), Versions::Any);
        assert_eq!(strong(&[" * "]), Versions::Any);
        assert_eq!(strong(&["\"x,*,y\""]), versions(&[]), "a quoted asterisk is literal");
        assert_eq!(strong(&["\"a,b\", \"4\""]), versions(&[4]), "a quoted comma is literal");
        for never in
            ["W/\"1\"", "1", "\"01\"", "\"+1\"", "\"x\"", "\"0\"", "", "w/\"1\"", "\"1", "\"1\"\"2\"", "\"1\" \"2\""]
        {
            assert_eq!(strong(&[never]), versions(&[]), "{never}");
        }
        for broken in ["*, \"1\"", "\"1\", x", "\"1\";\"2\"", "\"a b\", \"1\""] {
            assert_eq!(strong(&[broken]), versions(&[]), "{broken}: a malformed header must match nothing");
        }
        assert_eq!(tags(&["W/\"1\", \"2\""]).weak_versions(), versions(&[1, 2]));
        assert_eq!(Tags::read(&HeaderMap::new(), &header::IF_MATCH), None);
    }
}
