//! The simulated database's operations, which begin and join as the store's do.

use std::collections::BTreeMap;

use grapevine_base::clock;
use grapevine_control::wire::operation::{
    Operation, OperationId, OperationKind, OperationMachine, OperationOutcome, Subject,
};
use grapevine_control::wire::record::{Asker, Record};
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_storage::store::cases::Case;
use grapevine_storage::store::releases::Release;
use shared::ids::PeerId;
use shared::wire::update::FileUpdate;

use super::database::Database;
use super::definition::NAMES;
use super::machine::IS_TRACED;
use super::script::How;

pub(crate) fn request(kind: OperationKind, how: How) -> Record {
    Record::new(kind, Asker { is_now: how == How::Now, ..Asker::default() })
}

pub(crate) fn subject(index: usize, update: &FileUpdate) -> Subject {
    Subject {
        id: update.file.to_string(),
        name: NAMES[index].to_string(),
        version: update.version.0,
        content_hash: update.content.unwrap().to_string(),
        ..Subject::default()
    }
}

pub(crate) fn share_subject(one: &Operation, other: &Operation) -> bool {
    one.artifacts().any(|it| other.artifact(&it.id).is_some())
        || (one.service.is_some() && one.service == other.service)
        || (one.machine.is_some() && one.machine == other.machine)
}

impl Database {
    pub(crate) fn begin(&mut self, mut record: Record) -> OperationId {
        let last = self.journal.records.last().and_then(|it| it.operation.id);
        let id = OperationId(last.map_or(0, |it| it.0 + 1).max(self.now_ms));
        let now = clock::rfc3339(self.now_ms);
        record.begin(id, &now);
        if *IS_TRACED {
            println!("{} server: {id} is {}", self.now_ms, record.operation.change(true));
        }

        for earlier in self.journal.records.iter_mut().filter(|it| share_subject(&it.operation, &record.operation)) {
            earlier.end(OperationOutcome::Superseded, None, &now);
        }
        self.journal.records.push(record);
        id
    }

    /// Records that the operator has staged or published the newest content of each of the names.
    pub(crate) fn record_release(&mut self, names: &[usize], mut record: Record) -> OperationId {
        let rollout = |index: usize| self.names[index].rollout.as_ref().filter(|it| it.is_open());
        let newest = |index: usize| rollout(index).map_or(&**self.names[index].latest(), |it| &it.candidate.update);
        record.operation.set_artifacts(names.iter().map(|index| subject(*index, newest(*index))));
        if let Some(rollout) = rollout(names[0]) {
            record.stage(rollout);
        }
        self.begin(record)
    }

    /// Ends a name's candidate, or else asks for its latest version again, unless its open operation does.
    pub(crate) fn record_repetition(&mut self, index: usize, kind: OperationKind, how: How) -> OperationId {
        let name = &mut self.names[index];
        let own = subject(index, name.latest());
        if let Some(rollout) = name.rollout.as_mut().filter(|it| it.keeps_candidate()) {
            rollout.state = State::Withdrawn;
            let Rollout { candidate, set, .. } = rollout.clone();
            let others =
                (0..NAMES.len()).filter(|it| *it != index && set.iter().any(|tie| tie.file == self.names[*it].file));

            let mut record = Record { mark: candidate.rollout, ..request(OperationKind::Discard, how) };
            record
                .operation
                .set_artifacts([own].into_iter().chain(others.map(|it| subject(it, self.names[it].latest()))));
            return self.begin(record);
        }

        let covers =
            |it: &Operation| it.stage.is_none() && it.artifact(&own.id).is_some_and(|it| it.version == own.version);
        let earlier = self.operations_of(index);
        if let Some(open) = earlier.first().filter(|it| it.is_open() && covers(it)) {
            return open.id.unwrap();
        }

        let mut record = request(OperationKind::Push, how);
        record.operation.repeated = true;
        record.operation.subject = Some(own.clone());
        if let Some(undo) = earlier.iter().find(|it| kind.is_undo() && it.kind.is_undo() && covers(it)) {
            record.operation.kind = undo.kind;
            record.operation.subject.clone_from(&undo.subject);
        }
        self.begin(record)
    }

    pub(crate) fn record_restart(&mut self, counter: u64) {
        let mut record = Record { mark: counter, ..request(OperationKind::Restart, How::Staged) };
        record.operation.service = Some("shop".to_owned());
        self.begin(record);
    }

    pub(crate) fn record_drain(&mut self, id: PeerId) {
        let mark = self.orders.drains[&id].mark;
        let kind = if mark.is_held { OperationKind::Drain } else { OperationKind::Undrain };
        let mut record = Record { mark: mark.at_ms, ..request(kind, How::Staged) };
        record.operation.machine = Some(OperationMachine { id, name: format!("web-{}", id.0[0]) });
        self.begin(record);
    }

    /// Passes the ends of rollouts on to their operations.
    pub(crate) fn follow_rollouts(&mut self) {
        for rollout in self.names.iter().flat_map(|it| &it.rollout).filter(|it| !it.is_open()) {
            for record in self.journal.records.iter_mut().filter(|it| it.is_watched) {
                record.follow(rollout, &clock::rfc3339(self.now_ms));
            }
        }
    }

    /// Returns the operations of a name, newest first.
    pub(crate) fn operations_of(&self, index: usize) -> Vec<Operation> {
        let file = self.names[index].file.as_str();
        let own = self.journal.records.iter().rev().filter(|it| it.operation.artifact(file).is_some());
        own.map(|it| it.operation.clone().about(file)).collect()
    }

    pub(crate) fn current_orders(&self) -> Vec<Record> {
        let records = || self.journal.records.iter();
        let drains = records().filter(|it| it.is_watched && it.operation.machine.is_some());
        drains.chain(records().rfind(|it| it.operation.service.is_some())).cloned().collect()
    }

    pub(crate) fn case(&self, record: &Record) -> Case {
        let is_member = |index: &usize| record.operation.artifact(self.names[*index].file.as_str()).is_some();
        Case {
            record: record.clone(),
            releases: (0..NAMES.len()).filter(is_member).map(|it| self.release(it)).collect(),
        }
    }

    pub(crate) fn release(&self, index: usize) -> Release {
        let name = &self.names[index];
        let version = name.latest().version;
        let promoted = name.rollout.as_ref().filter(|it| it.state == State::Promoted(version));
        let mut rollout = name.rollout.clone().filter(|it| it.candidate.base == version);
        let discarded = rollout.take_if(|it| !it.keeps_candidate()).filter(Rollout::is_undone);

        Release {
            latest: name.record(),
            policy: None,
            readers: None,
            lock: None,
            rollout,
            promoted: promoted.map(|it| it.candidate.rollout),
            discarded,
            note: Note::default(),
            operation: self
                .journal
                .records
                .iter()
                .rfind(|it| it.operation.artifact(name.file.as_str()).is_some())
                .cloned(),
            messages: BTreeMap::new(),
        }
    }
}
