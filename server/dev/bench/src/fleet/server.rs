//! The server process of a cluster benchmark, which is also the cluster's CA.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use grapevine_base::log_lines::{LISTENING, READY};
use grapevine_base::shutdown::Tasks;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use grapevine_net::pki::open_invitations::Terms;
use grapevine_net::pki::{self, admin};
use jiff::Timestamp;
use shared::ids::ClusterName;
use shared::wire::enrolment::Role;
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::labels::Labels;
use shared::wire::rest::FileOut;
use tempfile::TempDir;
use tokio::process::Child;
use tokio::time::sleep;

use crate::rest::Rest;
use crate::timeouts::STALL_TIMEOUT;
use crate::{BenchError, process};

const DATA_DIR: &str = "server";
const CONCURRENT_UPLOADS: usize = 32;
/// Resolution of the measurements that take seconds.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Server {
    pub(crate) rest: Rest,
    pub(crate) peer_addr: SocketAddr,
    /// Tasks that drain the processes' logs.
    pub(crate) readers: Tasks,
    process: Child,
    dir: TempDir,
}

impl Server {
    pub(crate) async fn start(requires_signatures: bool) -> Result<Self, BenchError> {
        let (dir, readers) = (tempfile::Builder::new().prefix("grapevine-bench").tempdir()?, Tasks::default());
        std::fs::create_dir(dir.path().join(DATA_DIR))?;
        pki::init(&dir.path().join(DATA_DIR), &ClusterName::default())?;
        if requires_signatures {
            admin::require_signatures(&dir.path().join(DATA_DIR))?;
        }
        let (process, [peer_addr, api]) = spawn(dir.path(), [0, 0], &readers).await?;
        Ok(Self { rest: Rest::new(api)?, peer_addr, readers, process, dir })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id().unwrap_or_default()
    }

    /// Enrols a machine and returns its data directory.
    pub(crate) async fn enrol(&self, name: &str) -> Result<PathBuf, BenchError> {
        let [ca, dir] = [DATA_DIR, name].map(|name| self.dir.path().join(name));
        std::fs::create_dir(&dir)?;
        let terms = Terms::new(Role::Peer, 1, STALL_TIMEOUT);
        let invitation = admin::invite(&ca, &self.peer_addr.into(), terms, &Labels::default())?;
        pki::join(&dir, &invitation, None).await?;
        Ok(dir)
    }

    /// Uploads `count` files with distinct content.
    pub(crate) async fn upload_many(&self, count: usize) -> Result<Vec<FileOut>, BenchError> {
        let uploads = stream::iter(0..count).map(|number| self.rest.upload(None, number.to_string().into()));
        uploads.buffered(CONCURRENT_UPLOADS).try_collect().await
    }

    pub(crate) async fn rollout(&self, file: &FileOut) -> Result<DeliveryOut, BenchError> {
        self.rest.get(&format!("/files/{}/rollout", file.id)).await
    }

    /// Waits until exactly `count` machines in the rollout of `file` satisfy `condition`.
    pub(crate) async fn wait_for(
        &self,
        what: &'static str,
        file: &FileOut,
        count: usize,
        condition: impl Fn(&DeliveryMachine) -> bool,
    ) -> Result<(), BenchError> {
        let started = Instant::now();
        while self.rollout(file).await?.machines.iter().filter(|machine| condition(machine)).count() != count {
            if started.elapsed() > STALL_TIMEOUT {
                return Err(BenchError::TimedOut(what));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) async fn kill(&mut self) -> Result<(), BenchError> {
        Ok(self.process.kill().await?)
    }

    /// Starts the killed server. Returns the seconds from spawning it until the `running` machines have reported again
    /// and no other machine is online.
    pub(crate) async fn restart(&mut self, file: &FileOut, running: usize) -> Result<f64, BenchError> {
        let (started, since) = (Instant::now(), Timestamp::now());
        self.process = spawn(self.dir.path(), [self.peer_addr.port(), self.rest.addr.port()], &self.readers).await?.0;
        let has_reported = |machine: &DeliveryMachine| {
            is_up_to_date(machine) && machine.last_seen.as_ref().and_then(|time| time.parse().ok()) > Some(since)
        };
        self.wait_for("machines to reconnect", file, running, has_reported).await?;
        self.wait_for("a killed machine to be offline", file, running, is_online).await?;
        Ok(started.elapsed().as_secs_f64())
    }
}

pub(crate) fn is_online(machine: &DeliveryMachine) -> bool {
    machine.machine_state == MachineState::Online
}

pub(crate) fn is_up_to_date(machine: &DeliveryMachine) -> bool {
    is_online(machine) && machine.state == RolloutState::Done
}

async fn spawn(dir: &Path, ports: [u16; 2], readers: &Tasks) -> Result<(Child, [SocketAddr; 2]), BenchError> {
    let [peer_port, port] = ports.map(|port| port.to_string());
    let args = ["serve", "--peers", "0", "--peer-port", &peer_port, "--port", &port];
    let (child, addrs, log) = process::start(&args, &dir.join(DATA_DIR), [LISTENING, READY]).await?;
    readers.spawn(process::discard(log));
    Ok((child, addrs))
}
