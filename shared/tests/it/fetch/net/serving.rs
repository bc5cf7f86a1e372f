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
        let free = node.sends_until;
        let at = self.cross_zones([number, other], len, free) + self.latency;
        self.schedule(
            at,
            Event::Arrives { node: other, source: there, arrival: Arrival { request, manifest, chunk, is_right } },
        );
        self.schedule(free, Event::Send(number));
    }

    pub(super) fn advertise_initial(&mut self, node: usize, source: SourceId, manifest: ManifestHash) {
        let runs: Vec<_> = self.nodes[node].holds.get(&manifest).into_iter().flat_map(BitSet::runs).collect();
        self.send_have(node, source, manifest, &runs);
    }

    /// Advertises the chunks gained since the last advertisement.
    pub(super) fn advertise(&mut self, number: usize, source: SourceId) {
        let Some(link) = self.nodes[number].links.get_mut(&source) else { return };
        link.advertise_pending = false;
        let pending = link.unadvertised.iter_mut().filter(|(_, runs)| !runs.is_empty());
        for (manifest, mut runs) in pending.map(|(name, runs)| (*name, std::mem::take(runs))).collect::<Vec<_>>() {
            runs.sort_unstable();
            runs.dedup_by(|next, run| {
                let is_adjacent = next.first <= run.end();
                run.count = run.count.max(if is_adjacent { next.end() - run.first } else { 0 });
                is_adjacent
            });
            if self.nodes[number].holds.contains_key(&manifest) {
                self.send_have(number, source, manifest, &runs);
            }
        }
    }

    fn send_have(&mut self, node: usize, source: SourceId, manifest: ManifestHash, runs: &[Run]) {
        let holds = self.nodes[node].holds.get(&manifest);
        let parts = match runs {
            _ if holds.is_some_and(|holds| holds.count() == self.contents[&manifest].count()) => vec![Held::All],
            [] => vec![Held::Runs(Vec::new())],
            _ => runs.chunks(MAX_RUNS).map(|runs| Held::Runs(runs.to_vec())).collect(),
        };
        for held in parts {
            self.send_message(node, source, &ContentMessage::Have { manifest, held });
        }
    }
}
