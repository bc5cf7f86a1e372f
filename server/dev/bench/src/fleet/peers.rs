//! Measures report latency, failure detection and recovery from a server crash with real peer processes.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

use grapevine_base::log_lines::LISTENING;
use grapevine_control::wire::delivery::DeliveryMachine;
use jiff::Timestamp;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use shared::ids::Version;
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;
use tokio::process::Child;
use tokio::time::sleep;

use crate::args::BenchFleet;
use crate::cpu_load::Spinners;
use crate::fleet::server::{POLL_INTERVAL, Server, is_online, is_up_to_date};
use crate::latency::Latency;
use crate::timeouts::STALL_TIMEOUT;
use crate::{BenchError, process};

/// A hook that records when it ends, in Unix nanoseconds.
const HOOK: &str = "#!/bin/sh\nexec date +%s%N >\"$0.ended\"\n";
/// Pause between requests while measuring report latency, which it inflates by up to this much.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval between uploads under CPU load.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize)]
pub(super) struct PeersReport {
    nodes: usize,
    /// Time from the end of a machine's hook to the first API response that shows it as done.
    visible_ms: Latency,
    busy_seconds: f64,
    /// How often polling found that a running machine was no longer online, during uploads with all cores saturated.
    false_offline: usize,
    /// Time from SIGKILL to `offline`.
    killed_ms: Latency,
    /// Time from SIGSTOP to `offline`.
    paused_ms: Latency,
    /// Time until the roster is correct after a server crash, during which one machine was killed.
    restart_seconds: f64,
}

impl PeersReport {
    pub(super) fn summary(&self) -> String {
        let Self { nodes, visible_ms, busy_seconds, false_offline, killed_ms, paused_ms, restart_seconds } = self;
        format!(
            "--- {nodes} peer processes ---\n\
             hook to API  {visible_ms}\n\
             busy         {false_offline} falsely offline in {busy_seconds:.0} s\n\
             SIGKILL      offline after {killed_ms}\n\
             SIGSTOP      offline after {paused_ms}\n\
             restart      roster correct after {restart_seconds:.2} s, with one machine killed meanwhile"
        )
    }
}

struct Peer {
    name: String,
    dir: PathBuf,
    process: Child,
}

impl Peer {
    async fn start(server: &Server, name: String, dir: PathBuf) -> Result<Self, BenchError> {
        let hook = dir.join("hook");
        fs::write(&hook, HOOK)?;
        fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
        let args = ["peer", "--port", "0", "--machine-name", &name, "--on-held", &hook.to_string_lossy()];
        let (process, _, log) = process::start(&args, &dir, [LISTENING]).await?;
        server.readers.spawn(process::discard(log));
        Ok(Self { name, dir, process })
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = self.process.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        Ok(kill_process(pid.ok_or(io::ErrorKind::NotFound)?, signal)?)
    }

    /// Sends `signal` and returns the milliseconds until the API shows this machine as offline.
    async fn time_to_offline(&self, signal: Signal, server: &Server, file: &FileOut) -> Result<f64, BenchError> {
        let started = Instant::now();
        self.signal(signal)?;
        let is_offline =
            |machine: &DeliveryMachine| machine.name == self.name && machine.machine_state == MachineState::Offline;
        server.wait_for("a signalled machine to be offline", file, 1, is_offline).await?;
        Ok(started.elapsed().as_secs_f64() * 1000.0)
    }

    fn hook_ended(&self) -> io::Result<Timestamp> {
        let nanoseconds = fs::read_to_string(self.dir.join("hook.ended"))?.trim().parse().map_err(io::Error::other)?;
        Timestamp::from_nanosecond(nanoseconds).map_err(io::Error::other)
    }
}

pub(super) async fn run(args: &BenchFleet) -> Result<PeersReport, BenchError> {
    let (mut server, nodes) = (Server::start(true).await?, args.nodes);
    let mut peers = Vec::new();
    for name in (0..nodes).map(|node| format!("peer-{node}")) {
        let dir = server.enrol(&name).await?;
        peers.push(Peer::start(&server, name, dir).await?);
    }
    let settle = async |file: &FileOut| server.wait_for("all peers to finish", file, nodes, is_up_to_date).await;
    let mut file = server.rest.upload(None, "0".into()).await?;
    settle(&file).await?;
    sleep(args.rest).await;

    let (mut visible, mut killed, mut paused) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..args.rounds {
        file = replace(&server, &file).await?;
        visible.extend(times_to_visible(&server, &peers, &file).await?);
    }
    let false_offline = count_false_offline(&server, &mut file, args.busy).await?;
    settle(&file).await?;
    for peer in peers.iter_mut().take(args.runs) {
        killed.push(peer.time_to_offline(Signal::KILL, &server, &file).await?);
        peer.process.wait().await?;
        *peer = Peer::start(&server, peer.name.clone(), peer.dir.clone()).await?;
        settle(&file).await?;
        // The peer has just reported, which is the worst case for detection.
        paused.push(peer.time_to_offline(Signal::STOP, &server, &file).await?);
        peer.signal(Signal::CONT)?;
        settle(&file).await?;
    }
    server.kill().await?;
    drop(peers.pop());
    let restart_seconds = server.restart(&file, peers.len()).await?;
    let [visible_ms, killed_ms, paused_ms] = [visible, killed, paused].map(Latency::from_samples);
    let busy_seconds = args.busy.as_secs_f64();
    Ok(PeersReport { nodes, visible_ms, busy_seconds, false_offline, killed_ms, paused_ms, restart_seconds })
}

async fn replace(server: &Server, file: &FileOut) -> Result<FileOut, BenchError> {
    server.rest.upload(Some((&file.id, Version(file.version))), file.version.to_string().into()).await
}

/// Returns, for each peer, the milliseconds from the end of its hook until the API showed it as done.
async fn times_to_visible(server: &Server, peers: &[Peer], file: &FileOut) -> Result<Vec<f64>, BenchError> {
    let (started, mut waiting, mut times) = (Instant::now(), Vec::from_iter(peers), Vec::new());
    while !waiting.is_empty() {
        if started.elapsed() > STALL_TIMEOUT {
            return Err(BenchError::NotHeld);
        }
        let (machines, now) = (server.rollout(file).await?.machines, Timestamp::now());
        let done: BTreeSet<String> = machines.into_iter().filter(is_up_to_date).map(|machine| machine.name).collect();
        for peer in waiting.extract_if(.., |peer| done.contains(&peer.name)) {
            times.push(now.duration_since(peer.hook_ended()?).as_millis_f64());
        }
        sleep(FAST_POLL_INTERVAL).await;
    }
    Ok(times)
}

async fn count_false_offline(server: &Server, file: &mut FileOut, duration: Duration) -> Result<usize, BenchError> {
    let (_spinners, started) = (Spinners::start(), Instant::now());
    let (mut uploaded, mut previous, mut count) = (started, BTreeSet::new(), 0);
    while started.elapsed() < duration {
        if uploaded.elapsed() >= UPLOAD_INTERVAL {
            (uploaded, *file) = (Instant::now(), replace(server, file).await?);
        }
        let machines = server.rollout(file).await?.machines.into_iter();
        let offline: BTreeSet<_> = machines.filter(|machine| !is_online(machine)).map(|machine| machine.id).collect();
        count += offline.difference(&previous).count();
        previous = offline;
        sleep(POLL_INTERVAL).await;
    }
    Ok(count)
}
