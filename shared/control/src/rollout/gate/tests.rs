//! One scenario for each rule of the gate, on three machines whose service has the names `code` and `env`.

use shared::hybrid_clock::Stamp;
use shared::wire::update::FileUpdate;

use super::*;
use crate::rollout::coordinator::{Absence, Course};
use crate::wire::deploy_report::{DeploymentReport, Health};
use crate::wire::policy::{Policy, Stage};
use crate::wire::rollout::TrialState;
use crate::wire::service::{Membership, Presence};
use crate::wire::slot::{Made, Maintenance, Slot};
use crate::wire::trial::{Candidate, Progress};
use crate::wire::vitals::{Check, Vitals};
use crate::wire::wait::Complication;

const NAMES: [&str; 2] = ["code", "env"];
const CODE: usize = 0;
const ENV: usize = 1;
const SOAK_MS: u64 = 60_000;
/// To the latest version of a name.
const ROLLBACK: Change = Change { version: Version(3), cause: Cause::Version, settings: None };
const NOBODY: [u8; 0] = [];

fn key(name: usize) -> NameKey {
    serde_json::from_value(vec![name; 16].into()).unwrap()
}

fn file(name: usize) -> FileId {
    NAMES[name].parse().unwrap()
}

fn id(machine: u8) -> PeerId {
    PeerId([machine; 32])
}

struct Fleet {
    ledger: Ledger,
    view: View,
    findings: Findings,
    policy: Policy,
    now_ms: u64,
}

impl Fleet {
    /// Every machine is healthy on version 2. Machine 1 is the canary.
    fn new(max_parallel: u32, max_failures: u32) -> Self {
        let policy = Policy { max_parallel, max_failures, soak_ms: SOAK_MS, ..Policy::default() };
        let membership = Membership {
            group: key(CODE),
            service: Some("shop".to_owned()),
            policy: serde_json::to_string(&policy).ok(),
            presence: Presence::Serving,
            after: Vec::new(),
            omitted: Vec::new(),
            is_drained: false,
        };
        let record = |name| {
            (
                name,
                DeploymentReport {
                    memberships: vec![membership.clone()],
                    ..DeploymentReport::new(name, None, Health::Passed)
                },
            )
        };
        let records = [CODE, ENV].map(key).map(record).into();
        let mut view =
            View { services: Services::new([(&records, true); 3].into_iter(), BTreeMap::new()), ..View::default() };

        for machine in 1..=3 {
            let names = [CODE, ENV].map(|it| NameReport { live: Some(Version(2)), ..NameReport::new(key(it)) }).into();
            let services = vec![ServiceReport { declared: vec!["shop".to_owned()], names, ..ServiceReport::default() }];
            let report = Arc::new(SlotReport { services, ..SlotReport::default() });
            let name = format!("web-{machine}");
            let observation = Observation {
                name: name.clone(),
                is_canary: machine == 1,
                zone: None,
                trial: None,
                passes: None,
                condition: Condition::Passing,
                course: Course::Tried,
                is_applying: false,
            };
            for it in [CODE, ENV] {
                view.files.insert(key(it), file(it));
                view.observations.entry(file(it)).or_default().online.insert(id(machine), observation.clone());
            }
            let seen = Seen {
                is_draining: false,
                name,
                zone: None,
                contact: Contact::Online,
                is_held: false,
                has_own_report: true,
                definitions: Definitions::Current,
                report,
            };
            view.machines.insert(id(machine), seen);
        }

        let ledger = [CODE, ENV]
            .map(|it| (file(it), Coordination { latest: Some(Version(3)), ..Coordination::default() }))
            .into();
        Self { ledger, view, findings: Findings::default(), policy, now_ms: 1000 }
    }

    fn seen(&mut self, machine: u8) -> &mut Seen {
        self.view.machines.get_mut(&id(machine)).unwrap()
    }

    /// Returns the service in the machine's next report.
    fn service(&mut self, machine: u8) -> &mut ServiceReport {
        let report = Arc::make_mut(&mut self.seen(machine).report);
        report.serial += 1;
        &mut report.services[0]
    }

    fn observation(&mut self, machine: u8) -> &mut Observation {
        self.observations().online.get_mut(&id(machine)).unwrap()
    }

    fn observations(&mut self) -> &mut Observations {
        self.view.observations.get_mut(&file(CODE)).unwrap()
    }

    fn stored(&mut self, name: usize) -> &mut Coordination {
        self.ledger.get_mut(&file(name)).unwrap()
    }

    fn ask(&mut self, machines: &[u8], name: usize, change: Change) {
        for &machine in machines {
            let number = self.seen(machine).report.serial;
            self.service(machine).request = Some(number);
            self.service(machine).names[name].wants = Some(change);
        }
    }

    /// Ends a machine's change of the code. After a failure, it keeps its slot.
    fn make(&mut self, machine: u8, proof: Proof) {
        let has_failed = proof == Proof::Failed;
        let service = self.service(machine);
        let request = service.request.take();
        service.slot = if has_failed { request.or(Some(0)) } else { None };
        service.outage = has_failed.then_some(Outage::Failed);
        let name = &mut service.names[CODE];
        name.made = Some(Made { change: name.wants.take().unwrap_or(ROLLBACK), proof });
        name.live = Some(ROLLBACK.version);
    }

    /// Begins a rollout of the code, for which every machine is ready.
    fn push(&mut self, stages: &[Stage]) {
        let update = FileUpdate::injected(file(CODE), Version(4), Stamp(1), id(0));
        let policy = Policy { stages: stages.to_vec(), ..self.policy.clone() };
        self.stored(CODE).rollout =
            Some(Rollout::new(Candidate { rollout: 7, base: Version(3), update }, policy, self.now_ms));
        for machine in 1..=3 {
            self.observation(machine).trial = Some((7, Progress::Ready { budget_ms: 1000 }));
        }
    }

    fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.ledger.values().flat_map(|stored| &stored.turns.slots)
    }

    /// Takes a step, and returns the holders.
    fn step(&mut self) -> Vec<u8> {
        self.findings = step(&mut self.ledger, &self.view, self.now_ms);
        Vec::from_iter(self.slots().map(|slot| slot.machine.0[0]).collect::<BTreeSet<_>>())
    }

    fn trying(&mut self) -> Vec<u8> {
        let trials = &self.stored(CODE).rollout.as_ref().unwrap().trials;
        trials.iter().filter(|(_, it)| matches!(it.state, TrialState::Trying(_))).map(|(id, _)| id.0[0]).collect()
    }

    fn soak_ms(&self) -> Option<u64> {
        self.slots().find_map(|slot| if let Purpose::Turn { soak_ms, .. } = slot.purpose { soak_ms } else { None })
    }

    fn reason(&self, machine: u8) -> WaitReason {
        self.findings.turns.values().find_map(|waits| waits.get(&id(machine))).unwrap().reason
    }
}

/// All machines ask for a rollback, and the first has its slot.
fn rolling_back(max_parallel: u32, max_failures: u32) -> Fleet {
    let mut fleet = Fleet::new(max_parallel, max_failures);
    fleet.ask(&[1, 2, 3], CODE, ROLLBACK);
    assert_eq!(fleet.step(), [1]);
    fleet
}

#[test]
fn rollback_soaks_briefly_on_one_machine_before_the_others_follow() {
    let mut fleet = rolling_back(2, 0);
    assert_eq!((fleet.soak_ms(), fleet.reason(2)), (Some(UNDO_SOAK_MS), WaitReason::Soak));

    fleet.make(1, Proof::Soaked);
    assert_eq!((fleet.step(), fleet.soak_ms()), (vec![2, 3], None));
}

#[test]
fn added_name_and_new_mode_get_the_whole_soak() {
    let mode = Change { cause: Cause::Settings, settings: Some(1), ..ROLLBACK };
    for (live, change) in [(None, ROLLBACK), (Some(Version(3)), mode)] {
        let mut fleet = Fleet::new(3, 0);
        fleet.service(1).names[CODE].live = live;
        fleet.ask(&[1, 2], CODE, change);
        assert_eq!((fleet.step(), fleet.soak_ms()), (vec![1], Some(SOAK_MS)));
    }
}

#[test]
fn machine_that_has_the_version_without_a_restart_proves_nothing() {
    let mut fleet = Fleet::new(2, 0);
    fleet.ask(&[3], CODE, Change { cause: Cause::Restart, ..ROLLBACK });
    fleet.make(3, Proof::Settled);
    fleet.ask(&[1, 2], CODE, ROLLBACK);
    assert_eq!((fleet.step(), fleet.soak_ms()), (vec![1], Some(UNDO_SOAK_MS)));
}

#[test]
fn no_deadline_frees_the_slot_of_a_dead_machine_but_a_hold_does() {
    let mut fleet = rolling_back(1, 0);
    fleet.seen(1).contact = Contact::Offline;
    fleet.now_ms += 1 << 40;
    assert_eq!((fleet.step(), fleet.reason(2)), (vec![1], WaitReason::Offline));

    fleet.seen(1).is_held = true;
    assert_eq!(fleet.step(), [2]);
}

#[test]
fn up_to_max_failures_offline_holders_do_not_count() {
    let mut fleet = rolling_back(1, 1);
    for machine in [1, 2] {
        fleet.seen(machine).contact = Contact::Offline;
        assert_eq!(fleet.step(), [1, 2]);
    }
}

#[test]
fn older_report_frees_nothing() {
    let mut fleet = rolling_back(1, 0);
    fleet.seen(1).report = Arc::clone(&Fleet::new(1, 0).seen(1).report);
    assert_eq!(fleet.step(), [1]);
}

#[test]
fn removed_service_returns_its_slot_but_an_unread_one_does_not() {
    let mut fleet = rolling_back(1, 0);
    fleet.seen(1).report = Arc::new(SlotReport { serial: 9, services: Vec::new(), unread: vec![key(CODE)] });
    assert_eq!(fleet.step(), [1]);

    fleet.seen(1).report = Arc::new(SlotReport { serial: 10, ..SlotReport::default() });
    assert_eq!(fleet.step(), [2]);
}

/// Machine 3 has had the only slot, and restarts without the state of the code.
fn after_a_lost_state(max_failures: u32) -> Fleet {
    let mut fleet = Fleet::new(1, max_failures);
    fleet.ask(&[3], CODE, ROLLBACK);
    assert_eq!(fleet.step(), [3]);

    fleet.service(3).request = None;
    fleet.service(3).names[CODE] = NameReport::new(key(CODE));
    fleet.observation(3).condition = Condition::Unknown;
    fleet
}

#[test]
fn holder_that_has_lost_its_state_counts_until_it_has_deployed_again() {
    let mut fleet = after_a_lost_state(0);
    fleet.ask(&[1, 2], CODE, ROLLBACK);
    assert_eq!(fleet.step(), [3]);
    assert_eq!(fleet.reason(1), WaitReason::Failed);

    fleet.service(3).names[CODE].live = Some(ROLLBACK.version);
    assert_eq!(fleet.step(), [1]);
}

#[test]
fn holder_that_has_lost_its_state_does_not_wait_for_the_unhealthy_machine_that_it_blocks() {
    let mut fleet = after_a_lost_state(0);
    fleet.observation(1).condition = Condition::Failing;
    fleet.ask(&[1, 2, 3], CODE, ROLLBACK);
    assert_eq!(fleet.step(), [3]);
    assert_eq!(fleet.slots().count(), 2);

    fleet.service(3).slot = fleet.service(3).request.take();
    assert_eq!(fleet.step(), [3]);
    assert_eq!(fleet.slots().count(), 1);
}

#[test]
fn holder_that_has_lost_its_state_is_in_the_first_stage_of_a_fix() {
    let mut fleet = after_a_lost_state(0);
    fleet.observation(1).condition = Condition::Failing;
    fleet.push(&[Stage::Machines(1), Stage::ALL]);
    assert_eq!(fleet.step(), [3]);
    assert_eq!(fleet.trying(), [3]);
}

#[test]
fn holder_that_has_lost_its_state_gets_no_trial_beside_its_successor() {
    let mut fleet = after_a_lost_state(1);
    fleet.ask(&[1], ENV, ROLLBACK);
    fleet.push(&[Stage::ALL]);
    assert_eq!(fleet.step(), [1, 3]);
    assert_eq!(fleet.trying(), NOBODY);
}

#[test]
fn second_deployment_without_a_release_is_no_lost_state() {
    let mut fleet = rolling_back(1, 0);
    fleet.make(1, Proof::Soaked);
    let second = ServiceReport { names: vec![NameReport::new(key(CODE))], ..fleet.service(1).clone() };
    Arc::make_mut(&mut fleet.seen(1).report).services.push(second);
    assert_eq!(fleet.step(), [2]);
}

#[test]
fn report_from_before_the_first_release_is_no_lost_state() {
    let mut fleet = rolling_back(1, 1);
    fleet.service(1).names[CODE].live = None;
    Arc::make_mut(&mut fleet.seen(1).report).serial = 0;
    assert_eq!(fleet.step(), [1]);
}

#[test]
fn after_a_restore_a_machine_is_a_holder_until_it_reports() {
    let mut fleet = rolling_back(1, 0);
    fleet.stored(CODE).turns.slots[0].purpose = Purpose::Unknown;
    fleet.make(1, Proof::Settled);
    fleet.seen(1).contact = Contact::Stopped;
    assert_eq!(fleet.step(), [1]);

    fleet.seen(1).contact = Contact::Online;
    assert_eq!(fleet.step(), [2]);
}

#[test]
fn change_halts_while_a_machine_that_has_made_it_lacks_a_pass() {
    let mut fleet = rolling_back(1, 0);
    fleet.make(1, Proof::Soaked);
    fleet.observation(1).condition = Condition::Unknown;
    assert_eq!((fleet.step(), fleet.reason(2)), (vec![], WaitReason::Unconfirmed));

    fleet.service(1).names[CODE].made = Some(Made { change: ROLLBACK, proof: Proof::Failed });
    assert_eq!((fleet.step(), fleet.reason(2)), (vec![], WaitReason::Halted));
}

#[test]
fn latecomer_needs_only_a_slot_while_another_machine_is_sick() {
    let mut fleet = rolling_back(1, 0);
    fleet.seen(3).contact = Contact::Offline;
    fleet.make(1, Proof::Soaked);
    fleet.step();
    assert_eq!(fleet.findings.settled, []);
    fleet.make(2, Proof::None);
    fleet.step();
    assert_eq!(fleet.findings.settled.len(), 2);

    fleet.make(1, Proof::Settled);
    fleet.observation(2).condition = Condition::Failing;
    fleet.seen(3).contact = Contact::Online;
    assert_eq!((fleet.step(), fleet.soak_ms()), (vec![3], None));
}

#[test]
fn halted_name_does_not_block_another_unless_that_comes_after_it() {
    for (after, granted) in [(vec![], vec![key(ENV)]), (vec![CODE], vec![])] {
        let mut fleet = Fleet::new(1, 0);
        fleet.service(1).names[CODE].rejected = Some(ROLLBACK.version);
        fleet.ask(&[2], CODE, ROLLBACK);
        fleet.ask(&[2], ENV, ROLLBACK);
        fleet.service(2).names[ENV].after = after;
        fleet.step();
        assert_eq!(fleet.slots().flat_map(|slot| slot.names.clone()).collect::<Vec<_>>(), granted);
    }
}

#[test]
fn healthy_machines_wait_for_an_unhealthy_one_that_is_still_downloading() {
    let mut fleet = Fleet::new(2, 0);
    fleet.ask(&[1, 2], CODE, ROLLBACK);
    fleet.observation(3).condition = Condition::Failing;
    fleet.observation(3).course = Course::Behind;
    assert_eq!((fleet.step(), fleet.reason(1)), (vec![], WaitReason::Unhealthy));

    fleet.ask(&[3], CODE, ROLLBACK);
    assert_eq!(fleet.step(), [3]);
}

#[test]
fn failed_check_sends_a_machine_to_the_end_of_the_queue() {
    let mut fleet = rolling_back(1, 0);
    fleet.ask(&[1], CODE, ROLLBACK);
    fleet.service(1).is_retry = true;
    assert_eq!(fleet.step(), [2]);
}

#[test]
fn unhealthy_machines_have_their_trials_before_the_canary() {
    let mut fleet = Fleet::new(3, 0);
    fleet.push(&[Stage::ALL]);
    for machine in [2, 3] {
        fleet.observation(machine).condition = Condition::Failing;
    }
    assert_eq!(fleet.step(), [2, 3]);
}

#[test]
fn first_stage_includes_every_failed_holder_and_nobody_else() {
    let mut fleet = Fleet::new(1, 0);
    fleet.make(2, Proof::Failed);
    fleet.make(3, Proof::Failed);
    fleet.push(&[Stage::Machines(1), Stage::ALL]);
    assert_eq!((fleet.step(), fleet.trying()), (vec![2, 3], vec![2, 3]));
}

#[test]
fn machine_that_is_down_needs_its_stage_but_no_slot() {
    let mut fleet = Fleet::new(1, 0);
    fleet.push(&[Stage::Machines(1), Stage::ALL]);
    for machine in 1..=3 {
        fleet.service(machine).outage = Some(Outage::Down);
    }
    assert_eq!((fleet.step(), fleet.trying()), (vec![], vec![1]));
}

#[test]
fn aborted_trial_keeps_its_slot_while_its_offer_may_be_on_its_way() {
    let mut fleet = Fleet::new(1, 0);
    fleet.push(&[Stage::ALL]);
    assert_eq!(fleet.step(), [1]);
    fleet.stored(CODE).rollout.as_mut().unwrap().abort("");
    assert_eq!(fleet.step(), [1]);

    fleet.observation(1).trial = Some((7, Progress::Ended));
    assert_eq!(fleet.step(), NOBODY);
}

#[test]
fn paused_rollout_holds_no_slot() {
    let mut fleet = Fleet::new(1, 0);
    fleet.push(&[Stage::Machines(1), Stage::Pause, Stage::ALL]);
    fleet.step();
    fleet.ask(&[2], ENV, ROLLBACK);
    assert_eq!(fleet.step(), [1]);

    fleet.observation(1).trial = Some((7, Progress::Healthy { attempt: 1 }));
    assert_eq!(fleet.step(), [2]);
}

#[test]
fn trial_of_a_configuration_has_no_deadline_while_its_services_wait() {
    let mut fleet = Fleet::new(1, 0);
    fleet.push(&[Stage::ALL]);
    fleet.step();
    fleet.observation(1).is_applying = true;
    fleet.now_ms += 3_600_000;
    assert_eq!((fleet.step(), fleet.trying()), (vec![1], vec![1]));
}

#[test]
fn now_covers_only_its_own_version_or_abort() {
    let undo = |rollout| Change { cause: Cause::Undo(rollout), ..ROLLBACK };
    let mode = Change { cause: Cause::Settings, settings: Some(1), ..ROLLBACK };
    for (aborted, change, holders) in
        [(None, ROLLBACK, 3), (None, mode, 1), (Some(7), undo(7), 3), (Some(7), undo(8), 1), (Some(7), ROLLBACK, 1)]
    {
        let mut fleet = Fleet::new(1, 0);
        fleet.stored(CODE).turns.set_urgent(true, aborted, 0);
        fleet.ask(&[1, 2, 3], CODE, change);
        assert_eq!(fleet.step().len(), holders, "{aborted:?} {change:?}");
    }
}

#[test]
fn declared_services_have_their_own_slots_but_a_table_shares_those_of_its_name() {
    for (declared, holders) in [(vec!["blog".to_owned()], vec![1, 2]), (vec![], vec![1])] {
        let mut fleet = Fleet::new(1, 0);
        fleet.service(2).declared = declared;
        fleet.ask(&[1, 2], CODE, ROLLBACK);
        assert_eq!(fleet.step(), holders);
    }
}

#[test]
fn holder_that_was_stored_without_a_slot_keeps_its_turn() {
    let mut fleet = rolling_back(1, 0);
    let Slot { machine, serial, .. } = fleet.stored(CODE).turns.slots[0];
    let stored = serde_json::json!({ "holders": { machine.to_string(): { "claim": serial } }, "urgent_until_ms": 0 });
    fleet.stored(CODE).turns = serde_json::from_value(stored).unwrap();
    fleet.seen(1).contact = Contact::Offline;
    assert_eq!(fleet.step(), [1]);
}

/// The configuration may have failed only because it adds a name whose latest version is bad.
#[test]
fn failed_configuration_halts_turns_but_not_the_trial_of_a_fix() {
    let mut fleet = Fleet::new(1, 0);
    fleet.seen(1).definitions = Definitions::Doomed;
    fleet.ask(&[1], CODE, ROLLBACK);
    assert_eq!(fleet.step(), NOBODY);
    assert_eq!(fleet.reason(1), WaitReason::Configuration);

    fleet.push(&[Stage::ALL]);
    fleet.step();
    assert_eq!(fleet.trying(), [1]);
}

#[test]
fn machines_that_each_lack_the_fix_of_the_other_do_not_halt_each_other() {
    let mut fleet = Fleet::new(1, 0);
    let failed = Some(Made { change: ROLLBACK, proof: Proof::Failed });
    fleet.service(2).names[CODE].made = failed;
    fleet.service(3).names[ENV].made = failed;
    fleet.ask(&[1, 2], ENV, ROLLBACK);
    fleet.ask(&[1, 3], CODE, ROLLBACK);
    assert_eq!(fleet.step(), NOBODY, "a machine that passes again stays halted");

    fleet.observation(2).condition = Condition::Failing;
    assert_eq!(fleet.step(), [2]);
    assert_eq!(fleet.reason(1), WaitReason::Halted);
}

#[test]
fn machines_whose_reloads_have_failed_retry_one_at_a_time() {
    let mut fleet = Fleet::new(1, 0);
    let change = Change { cause: Cause::Restart, ..ROLLBACK };
    for machine in [2, 3] {
        fleet.service(machine).names[CODE].made = Some(Made { change, proof: Proof::Failed });
        fleet.observation(machine).condition = Condition::Failing;
    }
    fleet.ask(&[1, 2, 3], CODE, change);

    assert_eq!(fleet.step(), [2]);
    assert_eq!([fleet.reason(1), fleet.reason(3)], [WaitReason::Halted, WaitReason::Limit]);
}

#[test]
fn drained_machine_without_a_slot_counts_until_it_is_back() {
    let mut fleet = Fleet::new(1, 0);
    fleet.ask(&[2], CODE, ROLLBACK);
    for maintenance in [Maintenance::Drained, Maintenance::Ending] {
        fleet.service(1).maintenance = maintenance;
        assert_eq!(fleet.step(), NOBODY);
    }

    fleet.service(1).maintenance = Maintenance::None;
    assert_eq!(fleet.step(), [2]);
}

/// Machine 3 fails its check, and has yet to try the rollback of the code.
fn with_unhealthy_machine() -> Fleet {
    let mut fleet = Fleet::new(1, 0);
    fleet.observation(3).condition = Condition::Failing;
    fleet.observation(3).course = Course::Behind;
    fleet
}

#[test]
fn wait_names_the_failed_holder_before_the_unhealthy_machines() {
    let mut fleet = with_unhealthy_machine();
    fleet.ask(&[1], CODE, Change { cause: Cause::Restart, ..ROLLBACK });
    fleet.make(1, Proof::Failed);
    fleet.ask(&[2], CODE, ROLLBACK);
    assert_eq!((fleet.step(), fleet.reason(2)), (vec![1], WaitReason::Failed));
}

#[test]
fn wait_for_an_unhealthy_machine_names_what_blocks_that_one() {
    let mut fleet = with_unhealthy_machine();
    fleet.service(1).names[ENV].made = Some(Made { change: ROLLBACK, proof: Proof::Soaked });
    fleet.view.observations.get_mut(&file(ENV)).unwrap().online.remove(&id(1));
    fleet.ask(&[3], ENV, ROLLBACK);
    fleet.ask(&[2, 3], CODE, ROLLBACK);
    assert_eq!((fleet.step(), fleet.reason(2)), (vec![], WaitReason::Unconfirmed));
}

#[test]
fn unhealthy_machine_whose_moving_name_waits_for_another_does_not_go_first() {
    let mut fleet = with_unhealthy_machine();
    fleet.service(3).names.push(NameReport { after: vec![ENV], ..NameReport::new(key(CODE)) });
    fleet.ask(&[1], CODE, ROLLBACK);
    assert_eq!(fleet.step(), [1]);
}

#[test]
fn machine_that_asks_to_finish_an_interrupted_change_halts_no_other() {
    for remainder in [ROLLBACK, Change { cause: Cause::Restart, ..ROLLBACK }] {
        let mut fleet = Fleet::new(2, 0);
        fleet.make(1, Proof::Soaked);
        fleet.observation(1).condition = Condition::Unknown;
        fleet.ask(&[1], CODE, remainder);
        fleet.ask(&[2], CODE, ROLLBACK);
        assert_eq!(fleet.step(), [1, 2], "{remainder:?}");
    }
}

#[test]
fn machine_that_blocks_the_trial_of_a_configuration_gets_it_too() {
    let mut fleet = Fleet::new(1, 0);
    fleet.push(&[Stage::Machines(1), Stage::ALL]);
    fleet.step();
    fleet.observation(1).is_applying = true;
    fleet.service(3).names[ENV].rejected = Some(ROLLBACK.version);
    fleet.ask(&[1], ENV, ROLLBACK);
    fleet.step();
    assert_eq!(fleet.trying(), [1, 3]);
}

#[test]
fn slot_counts_under_the_name_that_its_service_has_now() {
    let mut fleet = rolling_back(1, 0);
    fleet.service(1).slot = fleet.service(1).request.take();
    for machine in 1..=3 {
        fleet.service(machine).declared = vec!["store".to_owned()];
    }
    assert_eq!(fleet.step(), [1]);
}

/// Gives the machine the service `worker`, with the same names, and returns it.
fn add_worker(fleet: &mut Fleet, machine: u8) -> &mut ServiceReport {
    let names = [CODE, ENV].map(|it| NameReport { live: Some(Version(2)), ..NameReport::new(key(it)) }).into();
    let services = &mut Arc::make_mut(&mut fleet.seen(machine).report).services;
    services.push(ServiceReport { declared: vec!["worker".to_owned()], names, ..ServiceReport::default() });
    services.last_mut().unwrap()
}

#[test]
fn doubt_follows_the_check_of_the_service_itself() {
    for (check, worker_wants, holders) in [
        (Some(Check::Passed), None, vec![2]),
        (Some(Check::Unknown), Some(ROLLBACK), vec![]),
        (None, None, vec![]),
        (None, Some(ROLLBACK), vec![2]),
    ] {
        let mut fleet = rolling_back(1, 0);
        fleet.make(1, Proof::Soaked);
        fleet.observation(1).condition = Condition::Unknown;
        fleet.service(1).names[CODE].vitals = check.map(|check| Vitals { check, ..Vitals::default() });
        add_worker(&mut fleet, 1).names[CODE].wants = worker_wants;
        assert_eq!(fleet.step(), holders, "{check:?} {worker_wants:?}");
    }
}

#[test]
fn wait_says_when_its_holder_lacks_the_name() {
    for (has_name, complication) in [(true, None), (false, Some(Complication::SharedServiceName))] {
        let mut fleet = Fleet::new(1, 0);
        fleet.service(1).names.truncate(1 + usize::from(has_name));
        fleet.make(1, Proof::Failed);
        fleet.ask(&[2], ENV, ROLLBACK);
        assert_eq!(fleet.step(), [1]);
        assert_eq!(fleet.findings.turns[&key(ENV)][&id(2)].complication, complication);
    }
}

#[test]
fn failed_holders_of_different_services_name_the_one_to_hold() {
    let mut fleet = Fleet::new(1, 0);
    for machine in 1..=3 {
        add_worker(&mut fleet, machine);
    }
    fleet.make(1, Proof::Failed);
    let worker = &mut Arc::make_mut(&mut fleet.seen(2).report).services[1];
    worker.slot = Some(0);
    worker.outage = Some(Outage::Failed);

    fleet.push(&[Stage::Machines(1), Stage::ALL]);
    fleet.step();
    let Wait { machines, complication, .. } = &*fleet.findings.trials[&key(CODE)];
    assert_eq!((machines.join(" ").as_str(), *complication), ("web-2", Some(Complication::MutualFailure)));

    fleet.seen(2).is_held = true;
    fleet.observations().away.insert(id(2), Absence::Excused);
    fleet.step();
    assert_eq!(fleet.trying(), [1]);
}
