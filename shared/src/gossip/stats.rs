//! Counters of a gossip node.

use std::collections::BTreeMap;

/// Counters accumulated since a node started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// Updates applied to the catalogue.
    pub applied: u64,
    /// Updates received from neighbours, as (new, already known).
    pub received: (u64, u64),
    /// Rejected updates, by [`Refusal::name`](crate::gossip::close_reason::Refusal::name).
    pub rejected: BTreeMap<&'static str, u64>,
    /// Duplicate broadcasts received.
    pub duplicates: u64,
    /// Messages and broadcast payloads of an unknown kind.
    pub unknown: u64,
    /// Legacy JSON lines that failed to parse.
    pub not_understood: u64,
    /// Closed links, by [`Reason::name`](crate::gossip::close_reason::Reason::name).
    pub closed: BTreeMap<&'static str, u64>,
    /// Protocol violations, by reason. Most are also counted in `closed`.
    pub offences: BTreeMap<&'static str, u64>,
}

impl Stats {
    /// Returns the name and value of every non-zero counter.
    pub fn numbers(&self) -> Vec<(String, u64)> {
        let Self { applied, received: (news, known), rejected, duplicates, unknown, not_understood, closed, offences } =
            self;
        let plain = [
            ("applied", applied),
            ("received.news", news),
            ("received.known", known),
            ("duplicates", duplicates),
            ("unknown", unknown),
            ("not_understood", not_understood),
        ];
        let plain = plain.map(|(name, count)| (name.to_owned(), *count));
        let by_reason = [("rejected", rejected), ("closed", closed), ("offences", offences)];
        let by_reason = by_reason
            .into_iter()
            .flat_map(|(name, counts)| counts.iter().map(move |(reason, count)| (format!("{name}.{reason}"), *count)));
        plain.into_iter().chain(by_reason).filter(|(_, count)| *count > 0).collect()
    }
}

pub fn count(counts: &mut BTreeMap<&'static str, u64>, name: &'static str) {
    *counts.entry(name).or_default() += 1;
}
