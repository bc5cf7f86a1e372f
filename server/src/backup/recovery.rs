//! The first start after a restore. A backup is older than the peers' state, so the server refuses writes
//! until it has their newer versions. Otherwise it would issue version numbers that peers already have.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_base::timers::scaled;
use grapevine_base::{private_file, text};
use grapevine_control::wire::machine::MachineOut;
use grapevine_fleet::Fleet;
use grapevine_net::dial::HostPort;
use grapevine_storage::accounts;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use grapevine_supervisor::resigning::authentic_entries;
use grapevine_supervisor::supervisor::Supervisor;
use shared::wire::backup::RestoreMarker;
use shared::wire::condition::Condition;
use shared::wire::fleet::MachineState;
use shared::wire::update::FileUpdate;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::backup::error::BackupError;

/// Exists from the start of a restore until the server has recovered.
pub(super) const MARKER_FILE: &str = "restore.json";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Time for the other machines to reconnect after the first, including those enrolled after the backup.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);
/// Further time for a reader to open a confidential version. There may be none, if no machine wanted the name.
const OPENING_GRACE: Duration = Duration::from_secs(10);
/// Number of machines from the roster that a restored server dials.
const MAX_CONTACTS: usize = 16;

const UNREVIEWED: &str = "writes are refused, because the machines have unsigned versions that are newer than the backup. \
    Check that those changes are yours, and send POST /recover";

pub(super) fn write_marker(data_dir: &Path, marker: RestoreMarker) -> Result<(), BackupError> {
    let path = data_dir.join(MARKER_FILE);
    let written =
        serde_json::to_vec(&marker).map_err(io::Error::from).and_then(|json| private_file::write(&path, &json));
    written.map_err(BackupError::write(&path))
}

/// Returns whether the data directory was restored and has yet to recover. Blocks.
///
/// # Errors
/// Fails if the restore was interrupted, or its accounts are missing.
pub(crate) fn check_marker(data_dir: &Path) -> Result<bool, BackupError> {
    let path = data_dir.join(MARKER_FILE);
    // Other startup checks report an inaccessible data directory.
    if !path.exists() {
        return Ok(false);
    }
    let accounts_file = data_dir.join(accounts::FILE);
    match text::parse_json(&fs::read(&path).map_err(BackupError::read(&path))?) {
        Ok(RestoreMarker { complete: true, accounts: true }) if !accounts_file.exists() => {
            Err(BackupError::NoAccounts(accounts_file))
        }
        Ok(RestoreMarker { complete: true, .. }) => Ok(true),
        Ok(_) | Err(_) => Err(BackupError::Unfinished(data_dir.to_owned())),
    }
}

/// Returns the addresses of the most recently seen machines, which cannot dial a server that has moved.
pub(crate) fn contacts(fleet: &Fleet) -> Vec<HostPort> {
    let mut machines = fleet.roster();
    machines.sort_by(|a, b| b.last_seen.cmp(&a.last_seen));
    machines.into_iter().filter_map(|machine| machine.addr).map(HostPort::from).take(MAX_CONTACTS).collect()
}

#[derive(Debug)]
pub(crate) struct Recovery {
    pub data_dir: PathBuf,
    pub store: Store,
    pub supervisor: Supervisor,
    pub hub: Hub,
}

impl Recovery {
    /// Raises [`Condition::Restoring`], and recovers in the background. `POST /recover`
    /// ends the wait by clearing the condition.
    pub(crate) fn start(self, tasks: &Tasks) {
        self.hub.raise(Condition::Restoring, self.reporting().describe());
        tasks.spawn(tasks.token().clone().run_until_cancelled_owned(async move {
            let unopened = loop {
                match self.recover().await {
                    Ok(unopened) => break unopened,
                    Err(error) => warn!("failed to recover after the restore, will retry: {}", explain(&error)),
                }
                sleep(RETRY_INTERVAL).await;
            };
            match fs::remove_file(self.data_dir.join(MARKER_FILE)) {
                Ok(()) => info!("finished recovering after the restore"),
                Err(error) => warn!("failed to remove {MARKER_FILE}, so the next start will recover again: {error}"),
            }
            if self.supervisor.cluster().requires_signatures() {
                self.await_readers(unopened).await;
            }
        }));
    }

    /// Returns the confidential versions that no reader has opened.
    async fn recover(&self) -> Result<Vec<Arc<FileUpdate>>, StoreError> {
        let started = Instant::now();
        let mut first_report = None;
        let mut first_search = None;
        let mut is_behind = false;
        let mut unopened = Vec::new();
        while self.hub.is_active(Condition::Restoring) {
            sleep(POLL_INTERVAL).await;
            let reporting = self.reporting();
            // `POST /recover` may have ended the wait during the sleep.
            if self.hub.is_active(Condition::Restoring) && !is_behind {
                self.hub.begin(Condition::Restoring, reporting.describe());
            }
            // A server that has only ever had its local peers has nobody to wait for.
            let is_alone = !reporting.has_any && reporting.expected == 0 && self.supervisor.cluster().role().is_none();
            if is_alone && started.elapsed() >= scaled(RECONNECT_GRACE) {
                self.hub.clear(Condition::Restoring);
            }
            if !reporting.has_any
                || first_report.get_or_insert_with(Instant::now).elapsed() < scaled(RECONNECT_GRACE)
                || reporting.online < reporting.needed()
            {
                continue;
            }
            let entries = authentic_entries(&self.supervisor).await;
            let Some(entries) = entries.filter(|entries| self.supervisor.fleet().is_covered_by(entries)) else {
                continue;
            };
            unopened = self.store.unopened(&entries);
            if !unopened.is_empty() && first_search.get_or_insert_with(Instant::now).elapsed() < scaled(OPENING_GRACE) {
                let count = unopened.len();
                let detail = format!("writes are refused while readers of {count} confidential name(s) are sought");
                self.hub.begin(Condition::Restoring, detail);
                continue;
            }
            // Any member can forge an unsigned version, so the operator must review those.
            if self.supervisor.cluster().requires_signatures() {
                self.store.recover(&entries, self.store.node()).await?;
                self.await_content().await;
            } else {
                self.store.compare(&entries).await;
                if self.hub.is_active(Condition::CatalogueBehind) {
                    self.hub.begin(Condition::Restoring, UNREVIEWED.to_owned());
                    is_behind = true;
                    continue;
                }
            }
            self.supervisor.fleet().recover_policies(&self.store).await?;
            self.hub.clear(Condition::Restoring);
        }
        // The local peers start empty, and the broker may have lost the events that had left the outbox.
        self.store.republish(0).await.map(|_count| unopened)
    }

    /// Recovers confidential versions whose readers return later. A push supersedes them, and inherits their readers.
    async fn await_readers(&self, mut versions: Vec<Arc<FileUpdate>>) {
        while !versions.is_empty() && self.hub.is_active(Condition::CatalogueBehind) {
            sleep(scaled(RETRY_INTERVAL)).await;
            let unopened = self.store.unopened(&versions);
            if unopened.len() < versions.len() && self.store.recover(&versions, self.store.node()).await.is_ok() {
                versions = unopened;
            }
        }
    }

    /// Peers delete a version's content once it is superseded, so writes must wait until the server has asked for it.
    async fn await_content(&self) {
        while let count @ 1.. = self.store.pending_repairs()
            && self.hub.is_active(Condition::Restoring)
        {
            let detail = format!(
                "writes are refused until the content of {count} recovered version(s) is fetched from the peers. Send \
                 POST /recover to continue without it"
            );
            self.hub.begin(Condition::Restoring, detail);
            sleep(POLL_INTERVAL).await;
        }
    }

    fn reporting(&self) -> Reporting {
        let mut machines = self.supervisor.fleet().roster();
        machines.retain(|machine| !machine.local && !machine.legacy && machine.last_seen.is_some());
        let is_online = |machine: &&MachineOut| machine.state == MachineState::Online;
        let permanent = machines.iter().filter(|machine| !machine.ephemeral);
        Reporting {
            has_any: machines.iter().any(|machine| is_online(&machine)),
            expected: permanent.clone().count(),
            online: permanent.filter(is_online).count(),
        }
    }
}

/// The remote machines that are reporting. The counts exclude ephemeral ones.
struct Reporting {
    has_any: bool,
    online: usize,
    expected: usize,
}

impl Reporting {
    fn needed(&self) -> usize {
        (self.expected / 2 + 1).min(self.expected)
    }

    fn describe(&self) -> String {
        format!(
            "writes are refused until newer versions are recovered from the peers; {} of {} remote machines have \
             reported, {} needed. If they cannot connect, restart with --peer HOST:PORT, or send POST /recover to \
             continue with the versions known so far",
            self.online,
            self.expected,
            self.needed().max(1)
        )
    }
}
