//! The operator's commands.

use grapevine_control::wire::operation::OperationKind;
use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::set::Tie;
use grapevine_control::wire::trial::Candidate;
use grapevine_control::wire::urgency::URGENCY_MS;
use shared::ids::ContentHash;

use super::account::AFTERMATH_MS;
use super::definition::{CODE, FLEET, KEYS, SETTINGS};
use super::journal::request;
use super::machine::IS_TRACED;
use super::peer::{EVERY_LABEL, Peer, label_without};
use super::script::{Flaw, Hosts, How, Op};
use super::world::World;

impl World {
    /// Applies any operation that takes no time.
    pub(crate) fn apply(&mut self, op: Op) {
        match op {
            Op::Push(part, flaw, how) => {
                let content = self.new_content(part as usize, flaw);
                self.push(part as usize, content, how);
            }
            Op::PushOld(part, age, how) => {
                let content = self.database.names[part as usize].contents.iter().rev().nth(age).copied();
                if let Some(content) = content {
                    self.push(part as usize, content, how);
                }
            }
            Op::Retry(part, how) => {
                let content = self.database.names[part as usize].latest.as_ref().and_then(|it| it.content);
                if let Some(content) = content {
                    self.push(part as usize, content, how);
                }
            }
            Op::PushSet(code, settings, how) => {
                self.push_set(how, |world| [world.new_content(CODE, code), world.new_content(SETTINGS, settings)]);
            }
            Op::RollBackSet => {
                let earlier = |index: usize| self.database.names[index].contents.iter().rev().nth(1).copied();
                if let Some(contents) = earlier(CODE).zip(earlier(SETTINGS)) {
                    self.push_set(How::Direct, |_| contents.into());
                }
            }
            Op::Pause(part) => self.pause(part as usize),
            Op::Resume => return self.resume_all(),
            Op::Abort(part, how) => self.abort(part as usize, how == How::Now),
            Op::SetPolicy(part, rules) => self.database.names[part as usize].policy = Some(rules.policy()),
            Op::ClearPolicy(part) => self.database.names[part as usize].policy = None,
            Op::Exclude(machine) => self.set_readers(&label_without(machine)),
            Op::Restart => {
                self.database.orders.restarts.insert("shop".to_owned(), self.now_ms);
                self.database.record_restart(self.now_ms);
            }
            Op::HurryRestart => {
                let counter = self.database.orders.restarts.get("shop").copied().unwrap_or(0);
                self.database.orders.urgent_restarts.insert("shop".to_owned(), (counter, self.now_ms + URGENCY_MS));
            }
            Op::Hold(machine) => self.database.set_hold(self.peer(machine).id, true),
            Op::Unhold => self.unhold(),
            // The API does not know a machine that is forgotten.
            Op::Drain(machine)
                if self.peer(machine).was_forgotten
                    && !self.hosts[0].roster.machines().contains_key(&self.peer(machine).id) => {}
            Op::Drain(machine) => self.database.set_drain(self.peer(machine).id, true),
            Op::Undrain => self.undrain_all(),
            Op::HoldDead(machine, down_ms) => self.write_off(machine, down_ms, false),
            Op::ForgetDead(machine, down_ms) => self.write_off(machine, down_ms, true),
            Op::Backup => {
                self.database.names.iter_mut().for_each(|name| name.backup.clone_from(&name.rollout));
                self.saved_pulse = self.database.pulse.clone();
                self.saved_journal = self.database.journal.clone();
            }
            Op::Restore => self.restore(),
            _ if self.definition.edit(op) => self.push_definition(),
            _ => return self.disturb(op),
        }
        self.database.end_sets();
        self.hosts[0].is_woken = true;
    }

    pub(crate) fn push_good(&mut self, index: usize) {
        let content = self.new_content(index, Flaw::Good);
        self.push(index, content, How::Staged);
    }

    /// The time, unless another rollout has begun in the same tick.
    fn new_rollout_id(&mut self) -> u64 {
        self.rollout_id = self.now_ms.max(self.rollout_id + 1);
        self.rollout_id
    }

    fn set_readers(&mut self, label: &str) {
        self.note_push(CODE);
        let code = &mut self.database.names[CODE];
        let readers = code.readers.insert(label.parse().unwrap());
        self.peers.iter_mut().for_each(|peer| peer.is_reader = peer.labels.has_all(readers));
        code.publish(code.next(code.latest().content.unwrap()));
        self.database.record_release(&[CODE], request(OperationKind::Push, How::Direct));
    }

    fn write_off(&mut self, machine: u8, down_ms: u64, forgets: bool) {
        let peer = &mut self.peers[usize::from(machine)];
        if !peer.machine().is_drained || self.hosts.iter().any(|host| host.has_stopped) {
            return;
        }

        peer.kill();
        peer.restart_ms = self.now_ms + down_ms;
        for mut machine in peer.services() {
            machine.is_drained &= machine.version(CODE).is_none();
            machine.account.taken_out_ms = None;
        }
        self.database.set_drain(peer.id, false);
        if !forgets {
            return self.database.set_hold(peer.id, true);
        }

        peer.was_forgotten = true;
        for (number, host) in self.hosts.iter_mut().enumerate() {
            host.hear(peer, number, &self.database.names, self.now_ms);
            host.roster.forget(peer.id);
            host.has_news = true;
            host.drive(&mut self.database);
        }
    }

    /// Without a fleet configuration, the machines find the definition by themselves.
    pub(crate) fn push_definition(&mut self) {
        if self.definition.is_published {
            self.published.push(self.definition.clone());
            self.push_good(FLEET);
        }
    }

    pub(crate) fn new_content(&mut self, index: usize, flaw: Flaw) -> ContentHash {
        let contents = &mut self.database.names[index].contents;
        let mut content = ContentHash([u8::try_from(contents.len()).unwrap(); 32]);
        content.0[0] = flaw as u8;
        contents.push(content);
        content
    }

    fn set_urgent(&mut self, index: usize, is_now: bool, aborted: Option<u64>) {
        let name = &mut self.database.names[index];
        if name.turns.urgent_until_ms > 0 {
            name.aftermath_ms = self.now_ms + AFTERMATH_MS;
        }
        name.turns.set_urgent(is_now, aborted, self.now_ms);
    }

    /// Stages or publishes `content`. A promotion from another name is a push too.
    pub(crate) fn push(&mut self, index: usize, content: ContentHash, how: How) {
        self.publish(index, content, how, OperationKind::Push);
    }

    pub(crate) fn publish(&mut self, index: usize, content: ContentHash, how: How, kind: OperationKind) {
        if *IS_TRACED {
            println!("{} operator: pushes {index} {content:?}, {how:?}", self.now_ms);
        }
        self.note_push(index);
        // An operator who publishes earlier content of one name may split the sets since then, on purpose.
        let own = &self.database.names[index];
        let is_old = own.pushed.contains(&content);
        if own.latest.as_ref().is_some_and(|it| it.content != Some(content)) && is_old {
            self.peers.iter().for_each(|peer| peer.machine().republished.push((index, content)));
        }
        self.hosts[0].is_woken = true;
        self.set_urgent(index, how == How::Now, None);

        let rollout = self.new_rollout_id();
        let name = &mut self.database.names[index];
        name.pushed.push(content);
        let next = name.next(content);
        let host = &mut self.hosts[0];
        if name.latest.as_ref().is_some_and(|it| it.content == Some(content)) {
            host.roster.request_retry(&name.record());
            host.has_news = true;
            host.roster.begun.insert(self.database.record_repetition(index, kind, how));
            return;
        }

        if how == How::Staged
            && let Some(latest) = &name.latest
            && !host.roster.is_unstarted(KEYS[index])
            && let Some(policy) = name.policy.clone().or(host.roster.declared(KEYS[index]).policy)
        {
            let candidate = Candidate { rollout, base: latest.version, update: next };
            name.rollout = Some(Rollout::new(candidate, policy, self.now_ms));
        } else {
            name.publish(next);
        }
        self.database.record_release(&[index], request(kind, how));
    }

    fn note_push(&self, index: usize) {
        for mut machine in self.peers.iter().flat_map(Peer::services) {
            machine.rejected[index] = None;
            machine.pushed_ms = self.now_ms;
        }
    }

    fn resume_all(&mut self) {
        self.database
            .names
            .iter_mut()
            .filter_map(|name| name.rollout.as_mut())
            .for_each(|rollout| rollout.resume(self.now_ms));
    }

    fn pause(&mut self, index: usize) {
        let id = self.database.names[index].rollout.as_ref().map(|it| it.candidate.rollout);
        let all = self.database.names.iter_mut().flat_map(|name| &mut name.rollout);
        all.filter(|it| Some(it.candidate.rollout) == id).for_each(Rollout::pause);
    }

    pub(crate) fn abort(&mut self, index: usize, is_now: bool) {
        self.database.names[index].rollout.iter_mut().for_each(|rollout| rollout.abort("an operator aborted it"));
        let aborted = self.database.names[index]
            .rollout
            .as_ref()
            .filter(|it| it.keeps_candidate())
            .map(|it| it.candidate.rollout);
        if is_now && aborted.is_some() {
            self.set_urgent(index, true, aborted);
        }
        self.database.follow_rollouts();
    }

    pub(crate) fn discard_candidates(&mut self) {
        for index in 0..KEYS.len() {
            if self.database.names[index].rollout.as_ref().is_some_and(Rollout::keeps_candidate) {
                self.database.record_repetition(index, OperationKind::Rollback, How::Direct);
            }
        }
    }

    pub(crate) fn restore_readers(&mut self) {
        if self.peers.iter().any(|peer| !peer.is_reader) {
            self.set_urgent(CODE, false, None);
            self.set_readers(EVERY_LABEL);
        }
    }

    /// Ends a hold at any time, also a moment after it has begun.
    fn unhold(&mut self) {
        for (id, _) in self.database.holds.clone().into_iter().filter(|(_, hold)| hold.is_held) {
            self.database.set_hold(id, false);
        }
    }

    /// Versions return from the peers, but the rollouts and operations are those of the backup.
    fn restore(&mut self) {
        for name in &mut self.database.names {
            name.rollout.clone_from(&name.backup);
            name.turns.slots.clear();
        }
        self.database.pulse = self.saved_pulse.clone();
        self.database.journal = self.saved_journal.clone();
        self.database.restored.slots = self.hosts.iter().flat_map(|host| host.roster.presumed_slots()).collect();
        self.stop_hosts(Hosts::Both, self.now_ms + 8000);
    }

    fn undrain_all(&mut self) {
        self.peers.iter().for_each(|peer| self.database.set_drain(peer.id, false));
    }

    /// Stages code and settings or, as a rollback does, publishes them at once. Does nothing without a policy.
    fn push_set(&mut self, how: How, choose: impl FnOnce(&mut Self) -> [ContentHash; 2]) {
        let policy = |index: usize| {
            self.database.names[index].policy.clone().or(self.hosts[0].roster.declared(KEYS[index]).policy)
        };
        let policies = [CODE, SETTINGS].into_iter().filter_map(policy);
        let Some(policy) = policies.reduce(|one, other| one.strictest(other, self.peers.len())) else { return };

        let contents = choose(self);
        let updates = [CODE, SETTINGS].map(|index| self.database.names[index].next(contents[index]));
        let tie = |index: usize| Tie {
            name: KEYS[index],
            file: updates[index].file.clone(),
            version: updates[index].version,
        };
        let set = vec![tie(CODE), tie(SETTINGS)];
        self.peers.iter().for_each(|peer| peer.machine().sets.push(contents));

        let rollout = self.new_rollout_id();
        let is_immediate = how != How::Staged;
        if is_immediate {
            self.database.add_set(&set);
        }
        for (index, update) in updates.into_iter().enumerate() {
            self.note_push(index);
            self.set_urgent(index, how == How::Now, None);
            let name = &mut self.database.names[index];
            name.pushed.push(contents[index]);
            if is_immediate {
                name.publish(update);
            } else {
                let candidate = Candidate { rollout, base: name.latest().version, update };
                name.rollout =
                    Some(Rollout { set: set.clone(), ..Rollout::new(candidate, policy.clone(), self.now_ms) });
            }
        }
        self.database.record_release(&[CODE, SETTINGS], request(OperationKind::Push, how));
    }
}
