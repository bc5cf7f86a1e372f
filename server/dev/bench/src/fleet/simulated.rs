//! A load generator: enrolled machines that speak the status protocol and claim to have every file. They do not gossip.
//! They pass every trial of a staged rollout once its soak is over.

use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::identity::Key;
use grapevine_base::names::name_key;
use grapevine_control::wire::deploy_report::{Content, Definition, DeploymentReport, Health};
use grapevine_control::wire::deploy_status::Details;
use grapevine_control::wire::service::{Membership, Presence};
use grapevine_control::wire::slot::{NameReport, ServiceReport, SlotReport};
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use grapevine_control::wire::trial::{Candidate, Offer, Order, Progress, TrialReport};
use grapevine_control::wire::vitals::{Check, Vitals};
use grapevine_net::dial::HostPort;
use grapevine_net::pki::Cluster;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::credentials::Credentials;
use grapevine_net::status_link::LinkError;
use grapevine_p2p::peer::status::dial_server;
use shared::backoff::Backoff;
use shared::ids::{PeerId, Version};
use shared::rng::Rng;
use shared::wire::rest::FileOut;
use shared::wire::status::{
    Arrival, DigestKey, Digests, FileReport, HEARTBEAT, Hello, MachineInfo, NameKey, Phase, Revision, paginate,
};
use tokio::time::{Instant, sleep, timeout};

use crate::BenchError;

/// The same timing as a real peer's.
const RECONNECT: Backoff = Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(4) };

/// The file states that all simulated machines share.
pub(super) struct Catalogue {
    files: Vec<(DigestKey, FileReport)>,
    digests: Digests,
}

impl Catalogue {
    pub(super) fn new(uploads: &[FileOut]) -> io::Result<Self> {
        let arrival = Some(Arrival { stored_after_ms: Some(0), done_after_ms: Some(0), ..Arrival::default() });
        let mut files = Vec::new();
        for upload in uploads {
            let file = upload.id.parse().map_err(io::Error::other)?;
            let content = upload.content_hash.parse().map_err(io::Error::other)?;
            let revision = Revision::new(Version(upload.version), Some(content));
            let key = DigestKey::new(&file, revision);
            files.push((key, FileReport { file, revision, phase: Phase::Done, arrival, progress: None, error: None }));
        }
        Ok(Self { digests: files.iter().map(|(key, report)| (*key, report.phase)).collect(), files })
    }

    fn reports_in(&self, buckets: u64) -> impl Iterator<Item = ToServer> + Send {
        paginate(self.files.iter().filter(move |(key, _)| key.is_in(buckets)).map(|(_, report)| report.clone()))
            .map(ToServer::Files)
    }
}

pub(super) struct Machine {
    credentials: Credentials,
    hello: Hello,
    is_deploying: bool,
    /// The name that a trial adds to the machine's deployments, as one of a fleet configuration can.
    pub(super) added: Option<NameKey>,
    /// The reports of its services.
    pub(super) services: Arc<[ToServer]>,
    rng: Rng,
    /// Consecutive failed connections.
    failures: u32,
}

impl Machine {
    /// Creates a machine with the cluster credentials in `dir`.
    pub(super) fn new(
        dir: &Path,
        name: String,
        neighbours: Vec<PeerId>,
        deployments: Vec<NameKey>,
    ) -> Result<Self, BenchError> {
        let cluster = Cluster::of(dir)?.ok_or_else(|| io::Error::other("the machine is not enrolled"))?;
        let key = Key::of(dir, false).map_err(io::Error::other)?;
        let credentials = cluster.credentials(&key, LeafKind::Peer).map_err(io::Error::other)?;
        let is_deploying = !deployments.is_empty();
        let info = MachineInfo {
            name,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            addr: (Ipv4Addr::LOCALHOST, 0).into(),
            ephemeral: false,
            stores_content: true,
            patterns: None,
            download_limit: None,
            free_bytes: Some(1 << 40),
            neighbours,
            conditions: Vec::new(),
            rejections: None,
            deployments,
        };
        let mut rng = Rng::from_seed(key.public().first_chunk().copied().map_or(0, u64::from_le_bytes));
        let hello = Hello { cluster: cluster.name().clone(), peer: key.peer(), incarnation: rng.any(), info };
        Ok(Self { credentials, hello, is_deploying, added: None, services: Arc::default(), rng, failures: 0 })
    }

    pub(super) fn id(&self) -> PeerId {
        self.credentials.peer()
    }

    pub(super) async fn run(mut self, server: HostPort, catalogue: Arc<Catalogue>) -> Infallible {
        loop {
            // Errors are expected while the server restarts. A lasting one makes the benchmark time out.
            drop(self.report(&server, &catalogue).await);
            sleep(RECONNECT.delay(self.failures, &mut self.rng)).await;
            self.failures += 1;
        }
    }

    async fn report(&mut self, server: &HostPort, catalogue: &Catalogue) -> Result<(), LinkError> {
        let (mut link, _) = dial_server(server, &self.credentials).await?;
        link.send(&ToServer::Hello(self.hello.clone())).await?;
        if self.is_deploying {
            link.send(&ToServer::Details(Details::default())).await?;
            for report in self.services.iter() {
                link.send(report).await?;
            }
            link.send(&ToServer::Join { canary_for: Vec::new() }).await?;
        }
        let mut pending: Option<(Instant, TrialReport)> = None;
        loop {
            let interval = self.rng.duration(HEARTBEAT * 9 / 10, HEARTBEAT * 11 / 10);
            let interval =
                pending.as_ref().map_or(interval, |(due, _)| interval.min(due.duration_since(Instant::now())));
            let Ok(message) = timeout(interval, link.receive()).await else {
                match pending.take_if(|(due, _)| *due <= Instant::now()) {
                    Some((_, report)) => link.send(&ToServer::Trial(report)).await?,
                    None => link.send(&ToServer::Heartbeat).await?,
                }
                continue;
            };
            match message? {
                ToMachine::Sync(digests) => {
                    self.failures = 0;
                    let buckets = catalogue.digests.difference(&digests);
                    for report in catalogue.reports_in(buckets).chain([ToServer::Synced { buckets }]) {
                        link.send(&report).await?;
                    }
                }
                ToMachine::Offer(offer) => {
                    let is_begun =
                        pending.as_ref().is_some_and(|(_, it)| matches!(it.progress, Progress::Healthy { .. }));
                    let begins = matches!(offer.order, Order::Try { is_confirmed: false, .. });
                    // The server repeats its orders after Join.
                    if begins && is_begun {
                        continue;
                    }
                    for report in if begins { self.begin_trial(&offer.candidate) } else { Vec::new() } {
                        link.send(&report).await?;
                    }
                    pending = response_to(*offer);
                }
                ToMachine::End(_) => pending = None,
                _ => {}
            }
        }
    }

    /// Returns what a peer reports between a grant and the end of its soak.
    fn begin_trial(&mut self, Candidate { rollout, update, .. }: &Candidate) -> Vec<ToServer> {
        let info = &mut self.hello.info;
        let Some(name) = info.deployments.first().copied() else { return Vec::new() };
        let runs = Some(Content { file: update.file.clone(), version: update.version, rollout: Some(*rollout) });
        let record = |name, runs, health| ToServer::Deployment(DeploymentReport::new(name, runs, health));
        let mut reports = vec![record(name, None, Health::Unknown), record(name, runs.clone(), Health::Unknown)];
        if let Some(added) = self.added.take() {
            info.deployments.push(added);
            reports.extend([
                ToServer::Info(info.clone()),
                record(name, runs.clone(), Health::Unknown),
                record(added, None, Health::Unknown),
                ToServer::Join { canary_for: Vec::new() },
            ]);
        }
        reports.push(record(name, runs, Health::Passed));
        reports
    }
}

/// Returns what a peer reports that runs each of `files` as a healthy service with the same name.
pub(super) fn service_reports(files: &[FileOut]) -> io::Result<Vec<ToServer>> {
    let mut reports = Vec::new();
    let mut services = Vec::new();
    for FileOut { id, owner_id, filename, version, .. } in files {
        let name = name_key(&owner_id.parse().map_err(io::Error::other)?, filename);
        let version = Version(*version);
        let runs = Content { file: id.parse().map_err(io::Error::other)?, version, rollout: None };
        let membership = Membership {
            group: name,
            service: Some(filename.clone()),
            policy: None,
            presence: Presence::Serving,
            after: Vec::new(),
            omitted: Vec::new(),
            is_drained: false,
        };
        reports.push(ToServer::Deployment(DeploymentReport {
            definitions: vec![Definition::new(&format!("{owner_id}/{filename}"), "/srv/live", "local configuration")],
            memberships: vec![membership],
            ..DeploymentReport::new(name, Some(runs), Health::Passed)
        }));

        let vitals = Vitals { check: Check::Passed, has_check: true, version: Some(version), ..Vitals::default() };
        let names =
            vec![NameReport { live: Some(version), restarted: Some(0), vitals: Some(vitals), ..NameReport::new(name) }];
        services.push(ServiceReport { declared: vec![filename.clone()], names, ..ServiceReport::default() });
    }

    reports.push(ToServer::Slots(SlotReport { serial: 1, services, unread: Vec::new() }));
    Ok(reports)
}

/// Returns the next report about a rollout, and when it is due.
fn response_to(Offer { candidate, order, soak_ms, .. }: Offer) -> Option<(Instant, TrialReport)> {
    let (delay_ms, progress) = match order {
        Order::Prepare => (0, Progress::Ready { budget_ms: 0 }),
        Order::Try { attempt, is_confirmed: false } => (soak_ms, Progress::Healthy { attempt }),
        Order::Try { is_confirmed: true, .. } => return None,
    };
    let report = TrialReport { file: candidate.update.file, rollout: candidate.rollout, progress };
    Some((Instant::now() + Duration::from_millis(delay_ms), report))
}
