//! A second service on a machine, which deploys the same code as the first, at its own path and with its own commands.

use std::sync::Arc;

use grapevine_deploy::deploy::sequence::host::Wanted;
use grapevine_deploy::deploy::sequence::{Member, Sequence};
use parking_lot::Mutex;
use shared::rng::Rng;

use super::definition::{CODE, worker_deployment};
use super::handle::{GroupHandle, Handle, Process, poll};
use super::machine::{Machine, Slot, WORKER_INDEX};

pub(crate) struct Worker {
    /// Has the service's own process and files. Its inputs are copies of those of the first service.
    pub(crate) machine: Arc<Mutex<Machine>>,
    pub(crate) process: Option<Process>,
}

impl Worker {
    pub(crate) fn new(mut machine: Machine) -> Self {
        machine.is_worker = true;
        Self { machine: Arc::new(Mutex::new(machine)), process: None }
    }

    pub(crate) fn start(&mut self, rng: Rng) {
        let deployment = worker_deployment();
        let member = Member::new(Handle(Arc::clone(&self.machine), deployment.clone()), deployment.clone(), None);

        let group = GroupHandle(Arc::clone(&self.machine), vec![deployment.clone()]);

        let mut machine = self.machine.lock();
        machine.slots = vec![Slot { deployment, report: None, is_changed: false, inherited: None }];
        machine.forget_services();
        machine.interrupted_ms = machine.now_ms;
        machine.is_unaware = false;
        drop(machine);
        self.process = Some(Box::pin(Sequence::new(group, vec![member], false, rng).run()));
    }

    /// Runs the sequence until it waits. `first` has the inputs, and combines the reports of both services.
    pub(crate) fn step(&mut self, first: &mut Machine) {
        let mut machine = self.machine.lock();
        machine.wanted[CODE] = Wanted { awaited: Vec::new(), is_outdated: false, ..first.wanted[CODE].clone() };
        machine.marks.clone_from(&first.marks);
        machine.last_claim = first.last_claim;
        drop(machine);

        poll(&mut self.process);

        let mut machine = self.machine.lock();
        first.last_claim = machine.last_claim;
        first.has_changed |= std::mem::take(&mut machine.has_changed);
        if let Some(report) = machine.services.combined().services.first()
            && first.services.set(vec![WORKER_INDEX], report.clone())
        {
            first.review_services();
        }
    }
}
