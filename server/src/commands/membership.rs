//! Obtains cluster credentials at startup and keeps them current: renewal, revocation and CA key rotation.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_base::file_watch::watch_file;
use grapevine_base::hint::Hint;
use grapevine_base::log_throttle::LogThrottle;
use grapevine_base::shutdown::Tasks;
use grapevine_net::dial::HostPort;
use grapevine_net::pki::enrolment::JoinError;
use grapevine_net::pki::invitation::EncodedInvitation;
use grapevine_net::pki::renewal::{self, Renewed};
use grapevine_net::pki::revocations::Revocations;
use grapevine_net::pki::{self, Cluster, ClusterError, rotation};
use shared::backoff::Backoff;
use shared::ids::ClusterName;
use shared::rng::Rng;
use shared::wire::condition::Condition;
use shared::wire::enrolment::{Admission, Invitation, Role};
use shared::wire::event::PeerState;
use shared::wire::overview::Overview;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::args::cluster::{DATA_DIR, JoinFlags};
use crate::commands::BadInput;
use crate::commands::data_dir::lock;

/// Delay between enrolment attempts while the CA is unreachable.
const JOIN_BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), longest: Duration::from_secs(15) };
/// Interval between routine certificate renewals.
const RENEWAL_INTERVAL: Duration = Duration::from_hours(24);
/// Initial delay between renewal attempts. Doubles after each attempt that does not resolve the problem.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum delay between renewal attempts. Kept short because after a CA key rotation the machine is disconnected until
/// it renews.
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// Wall clock drift that counts as a clock step. Chosen to exceed any gradual correction.
const CLOCK_STEP_MS: u64 = 60_000;
/// Time without untrusted certificates after which `AuthorityUnheard` clears. Peers redial at least once a minute.
const QUIET_PERIOD: Duration = Duration::from_mins(3);
/// Detail text of the `AuthorityUnheard` condition.
const UNTRUSTED_PEERS_DETAIL: &str = "some peers present untrusted certificates: they belong to another cluster, or the CA key was rotated. Run \
 `grapevine cluster renew` with the address of a peer on the machine that has the current CA key";

/// Enrols this machine if it has an invitation and is not yet a member, retrying while the CA is unreachable. Locks
/// the data directory meanwhile. Cancel safe: a repeated request does not use up the invitation.
pub(super) async fn join_if_invited(
    flags: &JoinFlags,
    data_dir: Option<&Path>,
    name: Option<&str>,
) -> anyhow::Result<()> {
    let Some(EncodedInvitation(invitation)) = &flags.invitation else { return Ok(()) };
    let dir = data_dir.ok_or(BadInput::Cluster(ClusterError::NoDataDir))?;
    if pki::has_joined(dir, invitation).await.map_err(BadInput::from)? {
        return Ok(());
    }
    let _lock = lock(dir)?;
    let admission = enrol(dir, invitation, name, |_error, _failures| true).await?;
    info!("[Cluster] joined the cluster {}", admission.cluster);
    Ok(())
}

/// Tries again while the CA is unreachable and `may_retry` holds for the error and the number of earlier failures.
pub(super) async fn enrol(
    dir: &Path,
    invitation: &Invitation,
    name: Option<&str>,
    may_retry: fn(&io::Error, u32) -> bool,
) -> anyhow::Result<Admission> {
    let mut outage = LogThrottle::default();
    // Machines that start together have the same time.
    let mut jitter = Rng::from_seed(getrandom::u64().unwrap_or_default());
    let mut failures = 0;
    loop {
        let error = match pki::join(dir, invitation, name).await {
            Ok(admission) => return Ok(admission),
            Err(error) => error,
        };
        if !matches!(&error, ClusterError::Join(JoinError::Unreachable { source, .. }) if may_retry(source, failures)) {
            return Err(classify_join_error(error));
        }
        if let Some(reason) = outage.failed(&explain(&error), Instant::now()) {
            warn!("[Cluster] waiting to join the cluster {}: {reason}", invitation.cluster);
        }
        sleep(JOIN_BACKOFF.delay(failures, &mut jitter)).await;
        failures += 1;
    }
}

/// Classifies enrolment failures as runtime errors, since the network may be at fault, and the rest as bad input.
pub(super) fn classify_join_error(error: ClusterError) -> anyhow::Error {
    match error {
        ClusterError::Join(error) => error.into(),
        error => BadInput::from(error).into(),
    }
}

/// Loads the cluster credentials in `data_dir` and checks that they grant the role `needed`. Without credentials,
/// returns an unauthenticated cluster called `name`. Long-running commands must also call [`spawn_maintenance`].
pub(super) async fn load(name: &ClusterName, data_dir: Option<&Path>, needed: Role) -> Result<Cluster, BadInput> {
    let open = || Ok(Cluster::open(name.clone()));
    let Some(dir) = data_dir else {
        if let Ok(Some(member)) = pki::admission(Path::new(DATA_DIR)) {
            warn!(
                "[Cluster] {DATA_DIR} has credentials for the cluster {}, but they are unused; pass \
                 --data-dir {DATA_DIR} to run as a member",
                member.cluster
            );
        }
        return open();
    };
    if renewal::is_needed(dir)? && renew(dir, &mut LogThrottle::default()).await.is_some() {
        info!("[Cluster] renewed this machine's certificate");
    }
    let Some(cluster) = Cluster::of(dir)? else { return open() };
    if *name != ClusterName::default() && name != cluster.name() {
        return Err(BadInput::OtherCluster(name.clone(), cluster.name().clone()));
    }
    if let Some(role) = cluster.role()
        && ((needed.has_peers() && !role.has_peers()) || (needed.has_bridge() && !role.has_bridge()))
    {
        return Err(BadInput::Role { cluster: cluster.name().clone(), role, needed });
    }
    Ok(cluster)
}

/// Spawns the tasks that renew the certificate, track revocations and report membership problems to `hub`. Does nothing
/// unless the machine is a cluster member.
pub(super) fn spawn_maintenance(cluster: &Cluster, dir: Option<&Path>, hub: Option<&Hub>, tasks: &Tasks) {
    let Some((dir, revocations)) = dir.zip(cluster.revocations()) else { return };
    let until_stop = || tasks.token().clone();
    tasks.spawn(until_stop().run_until_cancelled_owned(Arc::clone(revocations).look_for_others()));
    tasks.spawn(until_stop().run_until_cancelled_owned(watch_credentials(
        dir.to_owned(),
        cluster.clone(),
        hub.cloned(),
    )));
    tasks.spawn(until_stop().run_until_cancelled_owned(renewal_loop(dir.to_owned(), cluster.clone(), hub.cloned())));
    if let Some(hub) = hub {
        tasks.spawn(until_stop().run_until_cancelled_owned(report_revocation(revocations.clone(), hub.clone())));
        tasks.spawn(until_stop().run_until_cancelled_owned(report_optional_signatures(cluster.clone(), hub.clone())));
        tasks.spawn(until_stop().run_until_cancelled_owned(report_superseded_ca(dir.to_owned(), hub.clone())));
    }
}

/// Raises the `Revoked` condition while this machine is revoked.
async fn report_revocation(revocations: Arc<Revocations>, hub: Hub) {
    let mut newest = revocations.watch();
    loop {
        if revocations.has_own() {
            hub.raise(
                Condition::Revoked,
                "other cluster members reject this machine, so its uploads are not replicated",
            );
        } else {
            hub.clear(Condition::Revoked);
        }
        if newest.changed().await.is_err() {
            return;
        }
    }
}

/// Raises the `SignaturesOptional` condition until the cluster requires signatures.
async fn report_optional_signatures(cluster: Cluster, hub: Hub) {
    let Some(revocations) = cluster.revocations().filter(|_| !cluster.requires_signatures()) else { return };
    hub.raise(
        Condition::SignaturesOptional,
        "any cluster member can change any file. Upgrade all members, then run `grapevine cluster \
         require-signatures` on the machine with the CA key",
    );
    // Cannot fail: `cluster` owns the sender.
    drop(revocations.watch().wait_for(|_list| cluster.requires_signatures()).await);
    hub.clear(Condition::SignaturesOptional);
}

/// Raises the `AuthoritySuperseded` condition while the CA key in `dir` is outdated.
async fn report_superseded_ca(dir: PathBuf, hub: Hub) -> Infallible {
    let file = pki::superseded_file(&dir);
    let check = {
        let file = file.clone();
        move || {
            if file.try_exists()? {
                hub.raise(Condition::AuthoritySuperseded, pki::SUPERSEDED);
            } else {
                hub.clear(Condition::AuthoritySuperseded);
            }
            Ok::<(), io::Error>(())
        }
    };
    watch_file(&file, check).await
}

/// Reloads the cluster credentials whenever they change on disk.
async fn watch_credentials(dir: PathBuf, cluster: Cluster, hub: Option<Hub>) -> Infallible {
    let path = pki::member_file(&dir);
    let reload = move || {
        let ca_rotated = cluster.refresh(&dir)?;
        if let Some(hub) = hub.as_ref().filter(|_| ca_rotated) {
            hub.clear(Condition::AuthorityUnheard);
        }
        Ok::<(), ClusterError>(())
    };
    watch_file(&path, reload).await
}

/// Renews the certificate at startup, daily, and whenever a peer presents an untrusted certificate, which may indicate
/// a CA key rotation. Raises `AuthorityUnheard` while a rotation cannot be ruled out.
async fn renewal_loop(dir: PathBuf, cluster: Cluster, hub: Option<Hub>) -> Infallible {
    let (mut outage, mut backoff, mut raised_at) = (LogThrottle::default(), MIN_BACKOFF, None::<Instant>);
    loop {
        let began = (clock::now_ms(), Instant::now());
        let renewed = renew(&dir, &mut outage).await;
        if renewed.is_some() {
            reload_certificate(&dir, &cluster).await;
        }
        sleep(backoff).await;
        let renewal_due = async {
            if renewed.is_some() {
                wait_until_renewal_due(began).await;
            }
        };
        let is_routine = tokio::select! {
            biased;
            addresses = cluster.doubted() => {
                let has_neighbours_elsewhere = |known: &Overview| known.peers.values().any(|peer| peer.state == PeerState::Remote);
                // A successful renewal confirms that we trust the current CA key. If this machine is the CA, the
                // untrusted peers may have yet to renew, or may be former members.
                let is_explained = match renewed {
                    Some(Renewed::Certificate | Renewed::OtherAuthority) => true,
                    Some(Renewed::Nothing) => {
                        detect_ca_rotation(&dir, addresses).await
                            || backoff < MAX_BACKOFF
                            || hub.as_ref().is_some_and(|hub| hub.read(has_neighbours_elsewhere))
                    }
                    None => false,
                };
                if let Some(hub) = hub.as_ref().filter(|_| !is_explained) {
                    hub.raise(Condition::AuthorityUnheard, UNTRUSTED_PEERS_DETAIL);
                    raised_at = Some(Instant::now());
                }
                false
            }
            () = sleep(QUIET_PERIOD), if raised_at.is_some() => true,
            () = renewal_due => renewed.is_some(),
        };
        if let Some((hub, _quiet)) =
            hub.as_ref().zip(raised_at.take_if(|raised_at| raised_at.elapsed() >= QUIET_PERIOD))
        {
            hub.clear(Condition::AuthorityUnheard);
        }
        // Back off, because a peer from another cluster can trigger this loop indefinitely.
        let helped = is_routine || renewed == Some(Renewed::OtherAuthority);
        backoff = if helped { MIN_BACKOFF } else { (backoff * 2).min(MAX_BACKOFF) };
    }
}

/// Waits until the next renewal is due or the wall clock steps. A certificate signed while the clock was wrong may be
/// expired or not yet valid.
async fn wait_until_renewal_due((began_ms, began): (u64, Instant)) {
    let clock_stepped = || {
        let passed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        clock::now_ms().abs_diff(began_ms.saturating_add(passed_ms)) > CLOCK_STEP_MS
    };
    while began.elapsed() < RENEWAL_INTERVAL && !clock_stepped() {
        sleep(MAX_BACKOFF).await;
    }
}

/// Reloads the certificate. A machine with the CA key also reissues its own.
async fn reload_certificate(dir: &Path, cluster: &Cluster) {
    let (cluster, dir) = (cluster.clone(), dir.to_owned());
    // The runtime has already reported any panic.
    if let Ok(Err(error)) = spawn_blocking(move || cluster.refresh(&dir)).await {
        warn!(error = &error as &dyn Error, "[Cluster] failed to reload the certificate; still using the previous one");
    }
}

/// Asks peers whether another machine has rotated the CA key. Returns whether our key is known to be superseded.
async fn detect_ca_rotation(dir: &Path, addresses: Vec<HostPort>) -> bool {
    match rotation::detect_rotation(dir, addresses).await {
        Ok(Some(address)) => warn!("[Cluster] according to {address}, {}", pki::SUPERSEDED),
        Ok(None) => {}
        Err(error) => {
            warn!(error = &error as &dyn Error, "[Cluster] failed to check whether the CA key was rotated");
        }
    }
    pki::superseded_file(dir).exists()
}

/// Attempts one certificate renewal. On failure, logs a throttled warning and returns `None`.
async fn renew(dir: &Path, outage: &mut LogThrottle) -> Option<Renewed> {
    let error = match renewal::renew(dir).await {
        Ok(renewed) => {
            *outage = LogThrottle::default();
            return Some(renewed);
        }
        Err(error) => error,
    };
    if let Some(reason) = outage.failed(&explain(&error), Instant::now()) {
        let expiry = pki::admission(dir).ok().flatten().map_or_default(|old| clock::rfc3339(old.until_ms));
        warn!(
            "[Cluster] failed to renew this machine's certificate: {reason}. The current one is valid until \
             {expiry}, unless the CA key was rotated. If the CA has moved, run {} with \
             the address of a peer on its new machine",
            Hint::local("cluster renew HOST:PORT")
        );
    }
    None
}

/// Rejects `--new-identity` on cluster members, whose certificate is bound to their key.
pub(super) fn refuse_new_identity(new_identity: bool, cluster: &Cluster) -> Result<(), BadInput> {
    if new_identity && cluster.role().is_some() { Err(BadInput::NewIdentity(cluster.name().clone())) } else { Ok(()) }
}

/// Returns the `--peer` addresses or, if there are none, the addresses saved when joining the cluster.
pub(super) fn contacts(configured: &[HostPort], cluster: &Cluster) -> Vec<HostPort> {
    if configured.is_empty() { cluster.peers() } else { configured.to_vec() }
}
