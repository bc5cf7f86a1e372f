//! The simulated driver: feeds the fetcher, then validates and executes its outputs.

use std::collections::BTreeSet;
use std::time::Duration;

use shared::content::bitset::BitSet;
use shared::content::fetch::Fetcher;
use shared::content::io::{Input, Output, RequestId, SourceId};
use shared::ids::{ChunkHash, ManifestHash};
use shared::time::Instant;
use shared::wire::content::{ContentMessage, HAVE_EVERY_MS, MAX_OPEN_BYTES, Run};
use shared::wire::manifest::MAX_CHUNK_BYTES;

use crate::fetch::net::{Arrival, Event, Net};

impl Net {
    pub(super) fn arrive(&mut self, number: usize, source: SourceId, arrival: &Arrival) {
        let Arrival { request, manifest, chunk, is_right } = *arrival;
        let len = self.contents[&manifest].chunks[chunk as usize].len_bytes;
        let node = &mut self.nodes[number];
        if !node.links.contains_key(&source) || !node.open.contains_key(&request) {
            return;
        }
        node.received += u64::from(len);
        self.feed(number, Input::Bytes { source, request, count: len });
        // That input may have cancelled the request, for example if the source is slow.
        let Some((_, _, left)) = self.nodes[number].open.get_mut(&request) else { return };
        left.remove(&chunk);
        if left.is_empty() {
            self.nodes[number].open.remove(&request);
        }
        if is_right {
            self.store(number, manifest, Run { first: chunk, count: 1 });
        }
        self.feed(number, Input::Chunk { source, request, chunk, is_right });
    }

    pub(super) fn store(&mut self, number: usize, manifest: ManifestHash, run: Run) {
        let node = &mut self.nodes[number];
        node.holds.entry(manifest).or_default().insert_run(run);
        let mut subscribers = Vec::new();
        for (source, link) in &mut node.links {
            let Some(runs) = link.unadvertised.get_mut(&manifest) else { continue };
            match runs.last_mut().filter(|last| last.end() == run.first) {
                Some(last) => last.count += run.count,
                None => runs.push(run),
            }
            if !std::mem::replace(&mut link.advertise_pending, true) {
                subscribers.push(*source);
            }
        }
        for source in subscribers {
            let at = self.now + Duration::from_millis(HAVE_EVERY_MS);
            self.schedule(at, Event::Advertise { node: number, source });
        }
    }

    pub(super) fn feed(&mut self, number: usize, input: Input) {
        self.drive(number, |fetcher, now| fetcher.handle(now, input));
    }

    pub(super) fn drive(&mut self, number: usize, call: impl FnOnce(&mut Fetcher, Instant)) {
        if self.nodes[number].is_gone {
            return;
        }
        call(&mut self.nodes[number].fetcher, self.now);
        let outputs: Vec<_> = std::iter::from_fn(|| self.nodes[number].fetcher.poll_output()).collect();
        for output in outputs {
            self.execute(number, output);
        }
        if let Some(answer) = self.answers.pop_front() {
            return self.feed(number, answer);
        }
        self.schedule_wake(number);
    }

    pub(super) fn schedule_wake(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        let Some(at) = node.fetcher.next_wake().filter(|_| !node.is_gone) else { return };
        assert!(at > self.now, "fetcher busy-loops: its next deadline is not in the future");
        if node.wake_at.is_none_or(|pending| at < pending) {
            node.wake_at = Some(at);
            self.schedule(at, Event::Wake(number));
        }
    }

    pub(super) fn execute(&mut self, number: usize, output: Output) {
        match output {
            Output::Interest { source, manifest } => {
                self.send_message(number, source, &ContentMessage::Interest { manifest });
            }
            Output::NoInterest { source, manifest } => {
                self.send_message(number, source, &ContentMessage::NoInterest { manifest });
            }
            Output::AskRoot { source, request, manifest } => {
                self.send_message(number, source, &ContentMessage::AskRoot { request: request.0, manifest });
            }
            Output::AskPages { source, request, manifest, pages } => {
                self.send_message(number, source, &ContentMessage::AskPages { request: request.0, manifest, pages });
            }
            Output::AskChunks { source, request, manifest, chunks } => {
                self.check_request(number, source, request, manifest, chunks);
                let ask = ContentMessage::AskChunks { request: request.0, manifest, chunks, near: Vec::new() };
                self.send_message(number, source, &ask);
            }
            Output::AskUnsent { source, request, manifest, chunks } => {
                self.check_request(number, source, request, manifest, chunks);
                let ask = ContentMessage::AskUnsent { request: request.0, manifest, chunks, near: Vec::new() };
                self.send_message(number, source, &ask);
            }
            Output::Cancel { source, request } => {
                self.nodes[number].open.remove(&request);
                self.send_message(number, source, &ContentMessage::Cancel { request: request.0 });
            }
            Output::Leave { source, peer, fault } => {
                let node = &mut self.nodes[number];
                node.disconnected.push((peer, fault));
                node.open.retain(|_, (asked, _, _)| *asked != source);
                self.close(number, source);
            }
            Output::Look { manifest } => self.find_local_chunks(number, manifest),
            Output::Check { manifest } => {
                let holds = &self.nodes[number].holds.get(&manifest).map_or(0, BitSet::count);
                assert_eq!(*holds, self.contents[&manifest].count(), "verification started with chunks missing");
                self.answers.push_back(Input::Checked { manifest, is_right: true });
            }
            Output::Seek { .. } if self.nodes[number].member.is_some() => self.search(number),
            Output::Seek { .. } => {
                self.nodes[number].seeks += 1;
                let others: Vec<_> = (0..self.nodes.len()).filter(|other| !self.is_connected(number, *other)).collect();
                if let Some(other) = self.rng.pick(others)
                    && self.discovery
                {
                    self.schedule(self.now + self.latency * 4, Event::Connect(number, other));
                }
            }
            Output::State { manifest, state } => {
                self.nodes[number].states.insert(manifest, (state, self.now));
            }
            Output::Rest { .. } | Output::Slow { .. } => {}
        }
    }

    /// Reports the chunks that the node already holds in any blob.
    pub(super) fn find_local_chunks(&mut self, number: usize, manifest: ManifestHash) {
        let node = &self.nodes[number];
        let known = |(name, bits): (&ManifestHash, &BitSet)| {
            let chunks = &self.contents[name].chunks;
            let held: Vec<_> = bits.runs().flat_map(|run| run.first..run.end()).collect();
            held.into_iter().map(|chunk| chunks[chunk as usize].hash).collect::<Vec<_>>()
        };
        let known: BTreeSet<ChunkHash> = node.holds.iter().flat_map(known).collect();
        let mut here = BitSet::default();
        for (chunk, entry) in (0..).zip(&self.contents[&manifest].chunks) {
            if known.contains(&entry.hash) {
                here.insert(chunk);
            }
        }
        let runs: Vec<_> = here.runs().collect();
        for run in &runs {
            self.store(number, manifest, *run);
        }
        self.nodes[number].holds.entry(manifest).or_default();
        self.answers.push_back(Input::Present { manifest, runs });
    }

    /// Checks a chunk request against the scheduling invariants and records it.
    pub(super) fn check_request(
        &mut self,
        number: usize,
        source: SourceId,
        request: RequestId,
        manifest: ManifestHash,
        run: Run,
    ) {
        let (node, content) = (&mut self.nodes[number], &self.contents[&manifest]);
        let link = &node.links[&source];
        assert!(link.remote_chunks.contains_key(&manifest), "requested from a source that advertised nothing");
        let advertised = &link.remote_chunks[&manifest];
        let missing = content.count() - node.holds.get(&manifest).map_or(0, BitSet::count);
        let is_last = missing <= (content.count() / 100).max(1);
        for chunk in run.first..run.end() {
            assert!(advertised.contains(chunk), "requested a chunk the source did not advertise");
            assert!(
                !node.holds.get(&manifest).is_some_and(|holds| holds.contains(chunk)),
                "requested a chunk that is already stored"
            );
            let owners =
                node.open.values().filter(|(_, name, left)| *name == manifest && left.contains(&chunk)).count();
            assert!(
                owners == 0 || (owners == 1 && is_last),
                "chunk {chunk} of {} requested from {} sources",
                content.count(),
                owners + 1
            );
        }
        let others = node.open.values().filter(|(asked, _, _)| *asked == source);
        let len = |name: &ManifestHash, chunk: u32| u64::from(self.contents[name].manifest.len_bytes(chunk));
        let open: u64 = others.flat_map(|(_, name, left)| left.iter().map(|chunk| len(name, *chunk))).sum();
        assert!(open <= MAX_OPEN_BYTES, "{open} bytes outstanding");
        let asked: u64 = (run.first..run.end()).map(|chunk| len(&manifest, chunk)).sum();
        assert!(open + asked <= MAX_OPEN_BYTES + u64::from(MAX_CHUNK_BYTES));
        node.open.insert(request, (source, manifest, (run.first..run.end()).collect()));
    }
}
