//! Loads cluster credentials at startup and keeps them current: renewal, revocation and CA key rotation.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use shared::ids::ClusterName;
use shared::wire::condition::Condition;
use shared::wire::event::PeerState;
use shared::wire::joining::Role;
use shared::wire::overview::Overview;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::app::BadInput;
use crate::broker::explain;
use crate::cli::cluster::DATA_DIR;
use crate::cluster::renewal::{self, Renewed};
use crate::cluster::revocations::Revocations;
use crate::cluster::{self, Cluster, ClusterError, succession};
use crate::dial::HostPort;
use crate::follow::follow;
use crate::hub::Hub;
use crate::outage::Outage;
use crate::shutdown::Tasks;
use crate::wall;

/// Interval between routine certificate renewals.
const DAY: Duration = Duration::from_hours(24);
/// Initial delay between renewal attempts. Doubles after each attempt that does not resolve the problem.
const ASKED_AGAIN: Duration = Duration::from_secs(5);
/// Maximum delay between renewal attempts. Kept short because after a CA key rotation the machine is disconnected until
/// it renews.
const ASKED_AT_LEAST: Duration = Duration::from_mins(1);
/// Wall clock drift that counts as a clock step. Chosen to exceed any gradual correction.
const CLOCK_IS_SET_MS: u64 = 60_000;
/// Time without untrusted certificates after which `AuthorityUnheard` clears. Peers redial at least once a minute.
const QUIET: Duration = Duration::from_mins(3);
/// Detail text of the `AuthorityUnheard` condition.
const UNHEARD: &str = "some peers present untrusted certificates: they belong to another cluster, or the CA key was rotated. Run \
 `grapevine cluster renew` with the address of a peer on the machine that has the current CA key";

/// Loads the cluster credentials in `data_dir` and checks that they grant the role `needed`. Without credentials,
/// returns an unauthenticated cluster called `name`. Long-running commands must also call [`stay`].
pub(super) async fn enter(name: &ClusterName, data_dir: Option<&Path>, needed: Role) -> Result<Cluster, BadInput> {
    let open = || Ok(Cluster::open(name.clone()));
    let Some(dir) = data_dir else {
        if let Ok(Some(member)) = cluster::admission(Path::new(DATA_DIR)) {
            warn!(
                "[Cluster] {DATA_DIR} has credentials for the cluster {}, but they are unused; pass \
                 --data-dir {DATA_DIR} to run as a member",
                member.cluster
            );
        }
        return open();
    };
    if renewal::is_needed(dir)? && renew(dir, &mut Outage::default()).await.is_some() {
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
pub(super) fn stay(cluster: &Cluster, dir: Option<&Path>, hub: Option<&Hub>, tasks: &Tasks) {
    let Some((dir, revocations)) = dir.zip(cluster.revocations()) else { return };
    let until_stop = || tasks.token().clone();
    tasks.spawn(until_stop().run_until_cancelled_owned(Arc::clone(revocations).look_for_others()));
    tasks.spawn(until_stop().run_until_cancelled_owned(refresh(dir.to_owned(), cluster.clone(), hub.cloned())));
    tasks.spawn(until_stop().run_until_cancelled_owned(stay_member(dir.to_owned(), cluster.clone(), hub.cloned())));
    if let Some(hub) = hub {
        tasks.spawn(until_stop().run_until_cancelled_owned(tell_revoked(revocations.clone(), hub.clone())));
        tasks.spawn(until_stop().run_until_cancelled_owned(tell_superseded(dir.to_owned(), hub.clone())));
    }
}

/// Raises the `Revoked` condition while this machine is revoked.
async fn tell_revoked(revocations: Arc<Revocations>, hub: Hub) {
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

/// Raises the `AuthoritySuperseded` condition while the CA key in `dir` is outdated.
async fn tell_superseded(dir: PathBuf, hub: Hub) -> Infallible {
    let file = cluster::superseded_file(&dir);
    let look = {
        let file = file.clone();
        move || {
            if file.try_exists()? {
                hub.raise(Condition::AuthoritySuperseded, cluster::SUPERSEDED);
            } else {
                hub.clear(Condition::AuthoritySuperseded);
            }
            Ok::<(), io::Error>(())
        }
    };
    follow(&file, look).await
}

/// Reloads the cluster credentials whenever they change on disk.
async fn refresh(dir: PathBuf, cluster: Cluster, hub: Option<Hub>) -> Infallible {
    let path = cluster::member_file(&dir);
    let take_up = move || {
        let has_other_key = cluster.refresh(&dir)?;
        if let Some(hub) = hub.as_ref().filter(|_| has_other_key) {
            hub.clear(Condition::AuthorityUnheard);
        }
        Ok::<(), ClusterError>(())
    };
    follow(&path, take_up).await
}

/// Renews the certificate at startup, daily, and whenever a peer presents an untrusted certificate, which may indicate
/// a CA key rotation. Raises `AuthorityUnheard` while a rotation cannot be ruled out.
async fn stay_member(dir: PathBuf, cluster: Cluster, hub: Option<Hub>) -> Infallible {
    let (mut outage, mut pause, mut told) = (Outage::default(), ASKED_AGAIN, None::<Instant>);
    loop {
        let began = (wall::now_ms(), Instant::now());
        let renewed = renew(&dir, &mut outage).await;
        if renewed.is_some() {
            show_newest(&dir, &cluster).await;
        }
        sleep(pause).await;
        let next_question = async {
            if renewed.is_some() {
                a_day_or_another_clock(began).await;
            }
        };
        let is_usual = tokio::select! {
            biased;
            places = cluster.doubted() => {
                let has_neighbours_elsewhere = |known: &Overview| known.peers.values().any(|peer| peer.state == PeerState::Remote);
                // A successful renewal confirms that we trust the current CA key. If this machine is the CA, the
                // untrusted peers may have yet to renew, or may be former members.
                let is_clear = match renewed {
                    Some(Renewed::Certificate | Renewed::OtherAuthority) => true,
                    Some(Renewed::Nothing) => {
                        look_for_newer_authority(&dir, places).await
                            || pause < ASKED_AT_LEAST
                            || hub.as_ref().is_some_and(|hub| hub.read(has_neighbours_elsewhere))
                    }
                    None => false,
                };
                if let Some(hub) = hub.as_ref().filter(|_| !is_clear) {
                    hub.raise(Condition::AuthorityUnheard, UNHEARD);
                    told = Some(Instant::now());
                }
                false
            }
            () = sleep(QUIET), if told.is_some() => true,
            () = next_question => renewed.is_some(),
        };
        if let Some((hub, _quiet)) = hub.as_ref().zip(told.take_if(|told| told.elapsed() >= QUIET)) {
            hub.clear(Condition::AuthorityUnheard);
        }
        // Back off, because a peer from another cluster can trigger this loop indefinitely.
        let helped = is_usual || renewed == Some(Renewed::OtherAuthority);
        pause = if helped { ASKED_AGAIN } else { (pause * 2).min(ASKED_AT_LEAST) };
    }
}

/// Waits until the next renewal is due or the wall clock steps. A certificate signed while the clock was wrong may be
/// expired or not yet valid.
async fn a_day_or_another_clock((began_ms, began): (u64, Instant)) {
    let is_set = || {
        let passed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        wall::now_ms().abs_diff(began_ms.saturating_add(passed_ms)) > CLOCK_IS_SET_MS
    };
    while began.elapsed() < DAY && !is_set() {
        sleep(ASKED_AT_LEAST).await;
    }
}

/// Reloads the certificate. A machine with the CA key also reissues its own.
async fn show_newest(dir: &Path, cluster: &Cluster) {
    let (cluster, dir) = (cluster.clone(), dir.to_owned());
    // The runtime has already reported any panic.
    if let Ok(Err(error)) = spawn_blocking(move || cluster.refresh(&dir)).await {
        warn!(error = &error as &dyn Error, "[Cluster] failed to reload the certificate; still using the previous one");
    }
}

/// Asks peers whether another machine has rotated the CA key. Returns whether our key is known to be superseded.
async fn look_for_newer_authority(dir: &Path, places: Vec<HostPort>) -> bool {
    match succession::look_for_newer(dir, places).await {
        Ok(Some(place)) => warn!("[Cluster] according to {place}, {}", cluster::SUPERSEDED),
        Ok(None) => {}
        Err(error) => {
            warn!(error = &error as &dyn Error, "[Cluster] failed to check whether the CA key was rotated");
        }
    }
    cluster::superseded_file(dir).exists()
}

/// Attempts one certificate renewal. On failure, logs a throttled warning and returns `None`.
async fn renew(dir: &Path, outage: &mut Outage) -> Option<Renewed> {
    let error = match renewal::renew(dir).await {
        Ok(renewed) => {
            *outage = Outage::default();
            return Some(renewed);
        }
        Err(error) => error,
    };
    if let Some(news) = outage.failed(&explain(&error), Instant::now()) {
        let ends = cluster::admission(dir).ok().flatten().map(|old| wall::rfc3339(old.until_ms)).unwrap_or_default();
        warn!(
            "[Cluster] failed to renew this machine's certificate: {news}. The current one is valid until \
             {ends}, unless the CA key was rotated. If the CA has moved, run `grapevine cluster renew` with \
             the address of a peer on its new machine"
        );
    }
    None
}

/// Rejects `--new-identity` on cluster members, whose certificate is bound to their key.
///
/// # Errors
///
/// Fails if `new_identity` is set and the machine is a cluster member.
pub(super) fn refuse_new_identity(new_identity: bool, cluster: &Cluster) -> Result<(), BadInput> {
    if new_identity && cluster.role().is_some() { Err(BadInput::NewIdentity(cluster.name().clone())) } else { Ok(()) }
}

/// Returns the `--peer` addresses or, if there are none, the addresses saved when joining the cluster.
pub(super) fn contacts(named: &[HostPort], cluster: &Cluster) -> Vec<HostPort> {
    if named.is_empty() { cluster.peers() } else { named.to_vec() }
}
