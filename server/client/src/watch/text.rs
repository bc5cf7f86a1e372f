//! Prints the event stream as lines of text.

use std::collections::BTreeMap;
use std::io::{self, Write};

use grapevine_base::clock;
use shared::format::printable;
use shared::ids::{FileId, PeerId, Version};
use shared::wire::event::{DisplayNames, Entry, Event};
use shared::wire::overview::Overview;
use shared::wire::release_event::{LogEntry, ReleaseEntry};
use shared::wire::stream::{FLEET_VERSION, StreamFrame};

use crate::client::Client;
use crate::machines::summary;
use crate::watch::file_names::FileNames;

/// Must outlive a connection, because a resumed stream has no snapshot.
pub(super) struct TextPrinter {
    names: BTreeMap<PeerId, String>,
    pub(super) files: FileNames,
    /// The release events of the next batch.
    pub(super) releases: Vec<ReleaseEntry>,
    /// The complete rollouts among those that the stream follows.
    complete: BTreeMap<FileId, Version>,
}

impl TextPrinter {
    pub(super) fn new(client: Client) -> Self {
        Self { names: BTreeMap::new(), files: FileNames::new(client), releases: Vec::new(), complete: BTreeMap::new() }
    }

    pub(super) fn print(&mut self, frame: &StreamFrame, out: &mut impl Write) -> io::Result<()> {
        let releases = std::mem::take(&mut self.releases);
        match frame {
            StreamFrame::Snapshot { format, missed, overview, .. } => {
                if *missed > 0 {
                    writeln!(out, "… {missed} events missed")?;
                }
                self.reset(overview);
                print_overview(overview, *format, out)
            }
            StreamFrame::Batch { entries } => {
                entries.iter().try_for_each(|entry| self.print_entry(entry, &releases, out))
            }
            StreamFrame::Kept(_) | StreamFrame::Heartbeat { .. } => Ok(()),
        }
    }

    fn reset(&mut self, overview: &Overview) {
        self.names = overview.machines().map(|(peer, machine)| (peer, machine.name.clone())).collect();
        let complete =
            overview.files.iter().filter(|(_, view)| view.rollout.is_some_and(|counts| counts.is_complete()));
        self.complete = complete.map(|(file, view)| (file.clone(), view.version)).collect();
    }

    fn print_entry(&mut self, entry: &Entry, releases: &[ReleaseEntry], out: &mut impl Write) -> io::Result<()> {
        let logged = LogEntry::of(entry, releases);
        let is_printed = if let LogEntry::Event(_) = logged { self.apply(&entry.event) } else { !logged.is_routine() };
        if !is_printed {
            return Ok(());
        }
        let peer = |peer: &PeerId| self.names.get(peer).cloned().unwrap_or_else(|| peer.short());
        let names = DisplayNames { peer: &peer, file: &|file| self.files.get(file) };
        let sentence = logged.sentence(&names);
        writeln!(out, "{} {:>6} {}", clock::rfc3339(entry.at_ms), entry.seq, printable(&sentence))
    }

    /// Returns whether to print the event. A routine event is printed only if it completes a rollout.
    fn apply(&mut self, event: &Event) -> bool {
        match event {
            Event::RolloutChanged { file, version, counts: Some(counts) } if counts.is_complete() => {
                return self.complete.insert(file.clone(), *version) != Some(*version);
            }
            Event::RolloutChanged { file, .. } => {
                self.complete.remove(file);
            }
            Event::MachineChanged { peer, machine, .. } => {
                self.names.insert(*peer, machine.name.clone());
            }
            Event::MachineForgotten { peer, .. } => {
                self.names.remove(peer);
            }
            _ => {}
        }
        !event.is_routine() && !event.is_hidden()
    }
}

fn print_overview(overview: &Overview, format: u32, out: &mut impl Write) -> io::Result<()> {
    // A standalone peer has neither a broker nor a roster.
    if format >= FLEET_VERSION && overview.broker.is_some() {
        write!(out, "{}; ", summary(overview.machine_counts()))?;
    }
    let (peers, links) = (overview.running(), overview.links().len());
    // Use the largest peer catalogue: the overview's file list is truncated and includes deleted files.
    let files = overview.peers.values().filter_map(|view| view.files).max().unwrap_or(0);
    writeln!(out, "{peers} local peers running, {links} links, {files} files; last event {}", overview.seq)
}

#[cfg(test)]
mod tests {
    use shared::wire::fleet::RolloutCounts;

    use super::*;

    #[test]
    fn rollout_is_printed_once_each_time_it_completes() {
        let mut printer = TextPrinter::new(Client::new(&"localhost".parse().unwrap(), None, None).unwrap());
        for (version, done, expected, is_printed) in
            [(1, 1, 2, false), (1, 2, 2, true), (1, 2, 2, false), (1, 2, 3, false), (1, 3, 3, true), (2, 3, 3, true)]
        {
            let counts = Some(RolloutCounts { expected, done, ..RolloutCounts::default() });
            let event = Event::RolloutChanged { file: "f".parse().unwrap(), version: Version(version), counts };
            assert_eq!(printer.apply(&event), is_printed, "{event}");
        }
    }
}
