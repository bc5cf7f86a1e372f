//! The serving side of a simulated peer, including its injected faults.

use std::time::Duration;

use shared::content::bitset::BitSet;
use shared::content::io::{RequestId, SourceId};
use shared::ids::ManifestHash;
use shared::wire::content::{Blob, ContentMessage, Held, MAX_RUNS, Refusal, Run};

use super::{Arrival, Event, Misbehaviour, Net};

impl Net {
    pub(super) fn answer_root(&mut self, node: usize, source: SourceId, request: u32, manifest: ManifestHash) {
        let has = self.nodes[node].holds.contains_key(&manifest);
        let bytes = Blob(self.contents[&manifest].root.clone());
        let refused = ContentMessage::Refused { request, why: Refusal::Lacks };
        self.send_message(node, source, &if has { ContentMessage::Root { request, bytes } } else { refused });
    }

    pub(super) fn answer_chunks(
        &mut self,
        node: usize,
        source: SourceId,
        request: RequestId,
        manifest: ManifestHash,
        run: Run,
    ) {
        let why = match self.nodes[node].misbehaviour {
            Misbehaviour::Busy { until } if until > self.now => Some(Refusal::Busy),
            _ => {
                let holds = self.nodes[node].holds.get(&manifest);
                let has = holds.is_some_and(|holds| (run.first..run.end()).all(|chunk| holds.contains(chunk)));
                (!has).then_some(Refusal::Lacks)
            }
        };
        if let Some(why) = why {
            return self.send_message(node, source, &ContentMessage::Refused { request: request.0, why });
        }
        let queue = &mut self.nodes[node].links.get_mut(&source).unwrap().queue;
        queue.extend((run.first..run.end()).map(|chunk| (request, manifest, chunk)));
        let at = self.nodes[node].sends_until;
        self.schedule(at, Event::Send(node));
    }

    /// Sends the next queued chunk, serving links round-robin.
    pub(super) fn send(&mut self, number: usize) {
        let (now, silent) = (self.now, self.is_silent(number));
        let node = &mut self.nodes[number];
        if node.sends_until > now || silent {
            return;
        }
        let waiting: Vec<_> = node.links.iter().filter(|(_, link)| !link.queue.is_empty()).map(|(id, _)| *id).collect();
        if waiting.is_empty() {
            return;
        }
        node.turn += 1;
        let link = node.links.get_mut(&waiting[node.turn % waiting.len()]).unwrap();
        let (request, manifest, chunk) = link.queue.pop_front().unwrap();
        let (other, there) = (link.other, link.remote_id);
        let len = u64::from(self.contents[&manifest].chunks[chunk as usize].len_bytes);
        node.sent += len;
        node.sends_until = now + Duration::from_micros(len * 1_000_000 / node.upload_rate);
        let is_right = match node.misbehaviour {
            Misbehaviour::Corrupts { one_of } => self.rng.below(one_of) > 0,
            _ => true,
        };
        let (free, at) = (node.sends_until, node.sends_until + self.latency);
        self.schedule(
            at,
            Event::Arrives { node: other, source: there, arrival: Arrival { request, manifest, chunk, is_right } },
        );
        self.schedule(free, Event::Send(number));
    }

    pub(super) fn advertise_initial(&mut self, node: usize, source: SourceId, manifest: ManifestHash) {
        if !self.nodes[node].holds.contains_key(&manifest) {
            let held = Held::Runs(Vec::new());
            return self.send_message(node, source, &ContentMessage::Have { manifest, held });
        }
        self.advertise(node, source);
    }

    /// Advertises the chunks gained since the last advertisement.
    pub(super) fn advertise(&mut self, number: usize, source: SourceId) {
        let Some(link) = self.nodes[number].links.get_mut(&source) else { return };
        link.advertise_pending = false;
        let mut messages = Vec::new();
        let names: Vec<_> = link.advertised.keys().copied().collect();
        for manifest in names {
            let Some(holds) = self.nodes[number].holds.get(&manifest) else { continue };
            let link = &self.nodes[number].links[&source];
            let advertised = &link.advertised[&manifest];
            if holds.count() == self.contents[&manifest].count() {
                if link.advertised[&manifest].count() < holds.count() || advertised.count() == 0 {
                    messages.push((manifest, Held::All, holds.clone()));
                }
                continue;
            }
            let mut added = BitSet::default();
            for chunk in holds.runs().flat_map(|run| run.first..run.end()).filter(|chunk| !advertised.contains(*chunk))
            {
                added.insert(chunk);
            }
            let runs: Vec<_> = added.runs().collect();
            for runs in runs.chunks(MAX_RUNS) {
                messages.push((manifest, Held::Runs(runs.to_vec()), holds.clone()));
            }
        }
        for (manifest, held, holds) in messages {
            self.send_message(number, source, &ContentMessage::Have { manifest, held });
            self.nodes[number].links.get_mut(&source).unwrap().advertised.insert(manifest, holds);
        }
    }
}
