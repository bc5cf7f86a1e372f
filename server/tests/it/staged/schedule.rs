//! Releases, commands and faults in a random order, on either back end. `GRAPEVINE_SEED` selects another order.

use std::collections::{HashMap, HashSet};
use std::fs;

use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_testbed::client::Outcome;
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::Polling;
use serde_json::Value;
use shared::rng::Rng;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;

use crate::staged::Web;

const POLICIES: [&str; 3] = ["--stages 1,pause --soak 200ms", "--stages 1 --soak 200ms", "--clear"];
const MACHINE_FAULTS: [Fault; 3] = [Fault::Stop, Fault::Kill, Fault::Freeze];

#[derive(Debug, Clone, Copy)]
enum Operation {
    /// The first word of the page, and flags.
    Push(&'static str, &'static str),
    /// A command that may be refused.
    Run(&'static str),
    ChangePolicy,
    /// Ends the previous fault, and begins one on a random machine.
    Disturb,
    RestartServer,
    AddMachine,
    Settle,
}

/// A schedule has each of these once.
const OPERATIONS: [Operation; 18] = [
    Operation::Push("good", ""),
    Operation::Push("good", " --wait 3s"),
    Operation::Push("good", " --now --wait 3s"),
    Operation::Push("bad", " --wait 3s"),
    Operation::Push("bad", " --now"),
    Operation::Push("hang", ""),
    Operation::Run("rollout pause site"),
    Operation::Run("rollout resume site"),
    Operation::Run("rollout abort site"),
    Operation::Run("rollback site --wait 3s"),
    Operation::Run("status site --wait 3s"),
    Operation::ChangePolicy,
    Operation::Disturb,
    Operation::Disturb,
    Operation::RestartServer,
    Operation::AddMachine,
    Operation::Settle,
    Operation::Settle,
];

#[derive(Debug, Clone, Copy)]
enum Fault {
    Stop,
    Kill,
    Freeze,
}

struct Schedule {
    web: Web,
    fleet: Fleet,
    rng: Rng,
    /// The page of each content hash.
    pages: HashMap<String, String>,
    /// The pages that cannot become healthy, and were pushed as candidates.
    bad_candidates: Vec<String>,
    /// The files that the services have written. Each contains its own path.
    data: Vec<String>,
    fault: Option<(usize, Fault)>,
}

fn is_good(page: &str) -> bool {
    page.starts_with("good")
}

impl Schedule {
    async fn apply(&mut self, operation: Operation, step: usize) {
        match operation {
            Operation::Push(kind, flags) => self.push(&format!("{kind} {step}"), flags),
            Operation::Run(command) => {
                if self.run(command).status == Some(0) && command.contains("--wait") {
                    self.assert_everywhere(&self.latest_page().await);
                }
            }
            Operation::ChangePolicy => self.change_policy(),
            Operation::Disturb => self.disturb(),
            Operation::RestartServer => {
                self.fleet.server.kill();
                self.fleet.server.restart();
            }
            Operation::AddMachine => self.web.add_machine(&self.fleet, SHORT_TIMEOUT).await,
            Operation::Settle => self.settle().await,
        }
    }

    fn run(&self, command: &str) -> Outcome {
        let outcome = Outcome::from(self.web.workspace.command(command).output().unwrap());
        println!("  {command}: {:?}, on {:?}", outcome.status, self.web.pages());
        assert!(matches!(outcome.status, Some(0..=4)), "{outcome:#?}");
        outcome
    }

    fn push(&mut self, page: &str, flags: &str) {
        self.web.workspace.write("site/page", page);
        let detach = if flags.contains("--wait") { "" } else { " --detach" };
        let outcome = self.run(&format!("push site --json{flags}{detach}"));
        if outcome.status == Some(0) && flags.contains("--wait") {
            self.assert_everywhere(page);
        }
        // The server refuses a candidate until a machine has reconnected.
        let Ok(report) = serde_json::from_str::<Value>(&outcome.stdout) else { return };
        self.pages.insert(report["content_hash"].as_str().unwrap().to_owned(), page.to_owned());
        if report["stages"]["content_hash"] == report["content_hash"] && !is_good(page) {
            self.bad_candidates.push(page.to_owned());
        }
    }

    fn change_policy(&mut self) {
        self.web.workspace.run(&format!("policy site {}", self.rng.pick(POLICIES).unwrap()));
    }

    fn disturb(&mut self) {
        self.heal();
        let index = self.rng.pick(0..self.web.machines.len()).unwrap();
        let fault = self.rng.pick(MACHINE_FAULTS).unwrap();
        println!("  {fault:?} web-{}", index + 1);
        let machine = &mut self.web.machines[index];
        match fault {
            Fault::Stop => drop(machine.stop()),
            Fault::Kill => machine.kill(),
            Fault::Freeze => machine.process().freeze(),
        }
        self.fault = Some((index, fault));
    }

    fn heal(&mut self) {
        match self.fault.take() {
            Some((index, Fault::Freeze)) => self.web.machines[index].process().thaw(),
            Some((index, Fault::Stop | Fault::Kill)) => self.web.machines[index].restart(),
            None => {}
        }
    }

    /// Lets every working service write to its shared directory.
    fn write_data(&mut self, step: usize) {
        for (index, _) in self.web.pages().iter().enumerate().filter(|(_, page)| is_good(page)) {
            let path = format!("web-{}/live/data/{step}", index + 1);
            fs::write(self.web.workspace.path(&path), &path).unwrap();
            self.data.push(path);
        }
    }

    async fn latest_page(&self) -> String {
        self.pages[&self.fleet.get::<Vec<FileOut>>("/files").await[0].content_hash].clone()
    }

    fn assert_everywhere(&self, page: &str) {
        let pages = self.web.pages();
        assert!(is_good(page) && pages.iter().all(|found| found == page), "status 0 for {page:?} on {pages:?}");
    }

    /// Checks what must hold at any time.
    async fn check(&self) {
        for path in &self.data {
            assert_eq!(&self.web.workspace.read(path), path, "the service lost data");
        }
        let latest = self.latest_page().await;
        let reloads = self.web.reloads();
        for page in &self.bad_candidates {
            let machines: HashSet<_> = reloads.lines().filter_map(|line| line.strip_suffix(page)).collect();
            assert!(machines.len() <= 1 && *page != latest, "{page:?} passed its first stage:\n{reloads}");
        }
    }

    /// Ends the fault, and waits until nothing is in progress and the views agree.
    async fn settle(&mut self) {
        self.heal();
        let polling = Polling::start();
        while let Some(disagreement) = self.disagreement().await {
            assert!(polling.has_time(), "the fleet did not settle: {disagreement}");
            polling.pause().await;
        }
    }

    async fn disagreement(&self) -> Option<String> {
        let release: ReleaseOut = self.fleet.get(&self.web.route("release")).await;
        let listed: Vec<ReleaseOut> = self.fleet.get("/releases").await;
        let rollout: DeliveryOut =
            self.fleet.get(&self.web.route(&format!("rollout?version={}", release.version))).await;
        let status = self.web.workspace.command("status site").output().unwrap().status;
        let latest = self.latest_page().await;
        let pages = self.web.pages();
        let candidate = release.open_stages().map(|stages| &self.pages[&stages.content_hash]);
        let agrees = |(index, page): (usize, &String)| {
            let name = format!("web-{}", index + 1);
            let deployed = release.machines.iter().find(|machine| machine.name == name).map(|machine| machine.state);
            let delivered = rollout.machines.iter().find(|machine| machine.name == name).map(|machine| machine.state);
            let is_live = *page == latest && is_good(page);
            match deployed.zip(delivered) {
                Some((ReleaseState::Healthy, state)) => Some(page) == candidate && state != RolloutState::Done,
                Some((ReleaseState::Live | ReleaseState::Ready | ReleaseState::Failed, RolloutState::Done)) => is_live,
                Some((ReleaseState::Failed, RolloutState::Failed)) => !is_live,
                Some((ReleaseState::Ready | ReleaseState::Failed, RolloutState::Pending)) => {
                    !is_live && release.halted.is_some()
                }
                _ => false,
            }
        };
        let is_quiet = |stages: &StagesOut| {
            let healthy = release.machines.iter().filter(|machine| machine.state == ReleaseState::Healthy).count();
            (stages.settled || stages.state == StagesState::Paused) && stages.healthy == healthy
        };
        let checks = [
            ("/stages", release.stages.as_ref().is_none_or(is_quiet)),
            ("/releases", listed.first().is_some_and(|listed| listed.counts == release.counts)),
            ("a machine's state", pages.iter().enumerate().all(agrees)),
            ("the exit status", status.success() == (rollout.complete && release.stages.is_none())),
        ];
        let (view, _) = checks.into_iter().find(|(_, is_right)| !is_right)?;
        Some(format!("{view} is wrong; {status}, latest {latest:?}, disks {pages:?}\n{release:#?}\n{rollout:#?}"))
    }
}

pub(crate) async fn random_operations_break_no_promise(fleet: Fleet) {
    let seed = std::env::var("GRAPEVINE_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("replay with GRAPEVINE_SEED={seed}");
    let web = Web::start_sharing(&fleet, 3, SHORT_TIMEOUT, "", &["data"]).await;
    let pages = HashMap::from([(web.file.content_hash.clone(), "good".to_owned())]);
    let rng = Rng::from_seed(seed);
    let mut schedule = Schedule { web, fleet, rng, pages, bad_candidates: Vec::new(), data: Vec::new(), fault: None };
    schedule.change_policy();
    let mut operations = OPERATIONS;
    operations.sort_by_cached_key(|_| schedule.rng.any());
    for (step, operation) in operations.into_iter().enumerate() {
        println!("{step}: {operation:?}");
        schedule.write_data(step);
        schedule.apply(operation, step).await;
        schedule.check().await;
    }
    schedule.settle().await;
    schedule.push("good at last", " --now");
    schedule.web.workspace.run("status site --wait 1m");
    schedule.assert_everywhere("good at last");
    schedule.settle().await;
    schedule.check().await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn random_schedule_on_embedded_storage() {
        random_operations_break_no_promise(Fleet::cluster(0, &[])).await;
    }
}
