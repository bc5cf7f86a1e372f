//! Spawns and controls the benchmark's child processes and collects their measurements.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::args::{BenchGossip, Phase, System};
use crate::arrivals::Progress;
use crate::control::{ChildRequest, ChildResponse, Publication, Status, Stream, WriteCounters};
use crate::delivery_stats::DeliveryTimes;
use crate::procfs::{self, Memory};
use crate::update_ids::FilePattern;
use crate::{BenchError, baseline_tree};

/// Group ID (`nogroup`) of the upper half of the processes. The partition's firewall rules match on it.
pub(crate) const UPPER_HALF_GID: u32 = 65_534;
/// Timeout for every request to a child except publishing.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum wait for all nodes to find a neighbour.
const JOIN_TIMEOUT: Duration = Duration::from_mins(2);
/// How long the progress counters must be unchanged before the nodes are queried directly.
const QUIET_PERIOD: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) args: BenchGossip,
    system: System,
    children: Vec<ChildProcess>,
    addrs: Vec<SocketAddr>,
    progress: Progress,
    /// Maximum number of timed updates in the run.
    updates: usize,
    next_update: usize,
}

#[derive(Debug)]
struct ChildProcess {
    process: Child,
    pid: u32,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
    from: usize,
    to: usize,
    alive: bool,
}

/// A snapshot of the cumulative resource usage of all live processes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) at: Instant,
    pub(crate) cpu_us: u64,
    /// Bytes sent over loopback, including TCP and IP headers.
    pub(crate) wire_bytes: u64,
    pub(crate) written: WriteCounters,
}

impl ChildProcess {
    async fn send(&mut self, request: &ChildRequest) -> Result<(), BenchError> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        Ok(self.stdin.write_all(&line).await?)
    }

    async fn receive(&mut self, limit: Duration) -> Result<ChildResponse, BenchError> {
        let line =
            timeout(limit, self.stdout.next_line()).await.map_err(|_elapsed| BenchError::Silent(self.from))??;
        match serde_json::from_str(&line.ok_or(BenchError::Ended(self.from))?)? {
            ChildResponse::Failed(reason) => Err(BenchError::Failed { node: self.from, reason }),
            response => Ok(response),
        }
    }

    async fn listening(&mut self) -> Result<Vec<SocketAddr>, BenchError> {
        match self.receive(RESPONSE_TIMEOUT).await? {
            ChildResponse::Listening(addrs) => Ok(addrs),
            _ => Err(BenchError::Ended(self.from)),
        }
    }

    async fn request(&mut self, request: &ChildRequest) -> Result<ChildResponse, BenchError> {
        self.send(request).await?;
        self.receive(RESPONSE_TIMEOUT).await
    }
}

impl Cluster {
    /// Spawns the processes and waits until all nodes listen. The nodes have not joined yet.
    pub(crate) async fn start(system: System, args: &BenchGossip, updates: usize) -> Result<Self, BenchError> {
        let progress = Progress::new(args.nodes)?;
        let (children, addrs) = (Vec::new(), Vec::new());
        let mut cluster = Self { args: args.clone(), system, children, addrs, progress, updates, next_update: 0 };
        for number in 0..args.processes() {
            let child = cluster.spawn(number, args.files)?;
            cluster.children.push(child);
        }
        for child in &mut cluster.children {
            cluster.addrs.extend(child.listening().await?);
        }
        Ok(cluster)
    }

    /// Spawns process `number`, reusing its ports on a restart.
    fn spawn(&self, number: usize, files: usize) -> Result<ChildProcess, BenchError> {
        let BenchGossip { nodes, payload, .. } = self.args;
        let processes = self.args.processes();
        let (from, to) = (number * nodes / processes, (number + 1) * nodes / processes);
        let numbers = [nodes, from, to, files, self.updates, payload];
        let flags = ["--nodes", "--from", "--to", "--files", "--updates", "--payload"];
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["bench", "child", "--progress"]).arg(self.progress.path());
        command.arg("--system").arg(if self.system == System::Tree { "tree" } else { "grapevine" });
        for (flag, value) in flags.into_iter().zip(numbers) {
            command.arg(flag).arg(value.to_string());
        }
        for addr in self.addrs.iter().take(to).skip(from) {
            command.arg("--ports").arg(addr.port().to_string());
        }
        if self.args.phases.contains(&Phase::Split) && number >= processes / 2 {
            command.gid(UPPER_HALF_GID);
        }
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let (Some(stdin), Some(stdout), Some(pid)) = (process.stdin.take(), process.stdout.take(), process.id()) else {
            return Err(BenchError::Ended(from));
        };
        Ok(ChildProcess { process, pid, stdin, stdout: BufReader::new(stdout).lines(), from, to, alive: true })
    }

    /// Restarts a killed process on its previous ports, with only `files` preloaded files. Its nodes have not joined
    /// yet.
    pub(crate) async fn restart(&mut self, process: usize, files: usize) -> Result<(), BenchError> {
        let old = self.children.get_mut(process).ok_or(BenchError::NoSuchNode(process))?;
        old.process.wait().await?;
        let mut child = self.spawn(process, files)?;
        let listening = child.listening().await?;
        for (slot, addr) in self.addrs.iter_mut().skip(child.from).zip(listening) {
            *slot = addr;
        }
        if let Some(slot) = self.children.get_mut(process) {
            *slot = child;
        }
        Ok(())
    }

    /// Joins all nodes in sequence. Returns the time until every node had a neighbour.
    pub(crate) async fn join(&mut self) -> Result<Duration, BenchError> {
        let began = Instant::now();
        for node in 0..self.args.nodes {
            self.join_node(node).await?;
        }
        self.wait_joined(began).await
    }

    /// Joins a node through its parent (baseline tree) or through node 0 (Grapevine).
    pub(crate) async fn join_node(&mut self, node: usize) -> Result<(), BenchError> {
        let contact = match (self.system, node.checked_sub(1)) {
            (_, None) => None,
            (System::Tree, Some(before)) => self.addrs.get(before / baseline_tree::FAN_OUT).copied(),
            (System::Grapevine, Some(_)) => self.addrs.first().copied(),
        };
        self.child_of(node)?.request(&ChildRequest::Join { node, contact }).await.map(drop)
    }

    /// Waits until every node has a neighbour. Returns the time since `began`.
    pub(crate) async fn wait_joined(&mut self, began: Instant) -> Result<Duration, BenchError> {
        while self.args.nodes > 1 && self.status(None).await?.neighbours == 0 {
            if began.elapsed() > JOIN_TIMEOUT {
                return Err(BenchError::NeverJoined);
            }
            sleep(QUIET_PERIOD).await;
        }
        Ok(began.elapsed())
    }

    /// Returns the combined status of all live nodes, optionally skipping one paused process.
    pub(crate) async fn status(&mut self, except: Option<usize>) -> Result<Status, BenchError> {
        let mut status = Status::empty();
        for (_, child) in
            self.children.iter_mut().enumerate().filter(|(number, child)| child.alive && Some(*number) != except)
        {
            if let ChildResponse::Status(more) = child.request(&ChildRequest::Status).await? {
                status = status.merge(more);
            }
        }
        Ok(status)
    }

    /// Returns the combined status of the nodes in one process.
    pub(crate) async fn status_of(&mut self, process: usize) -> Result<Status, BenchError> {
        let child = self.children.get_mut(process).ok_or(BenchError::NoSuchNode(process))?;
        match child.request(&ChildRequest::Status).await? {
            ChildResponse::Status(status) => Ok(status),
            _ => Err(BenchError::Ended(child.from)),
        }
    }

    /// Indices of the nodes whose process has not been killed.
    pub(crate) fn alive(&self) -> Vec<usize> {
        self.children.iter().filter(|child| child.alive).flat_map(|child| child.from..child.to).collect()
    }

    /// Number of processes, including killed ones.
    pub(crate) fn processes(&self) -> usize {
        self.children.len()
    }

    /// Indices of the nodes that a process hosts.
    pub(crate) fn nodes_of(&self, process: usize) -> Vec<usize> {
        self.children.get(process).map_or_default(|child| (child.from..child.to).collect())
    }

    pub(crate) fn addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }

    /// Starts publishing `stream` from `node`. Returns the index of the first update.
    pub(crate) async fn publish(&mut self, node: usize, stream: Stream) -> Result<usize, BenchError> {
        let (first, alive) = (self.next_update, self.alive());
        if !matches!(stream.files, FilePattern::Untimed) {
            self.next_update += stream.count;
        }
        self.child_of(node)?.send(&ChildRequest::Publish(Publication { node, first, stream, alive })).await?;
        Ok(first)
    }

    /// Waits for `node` to finish publishing. Returns the number of updates published.
    pub(crate) async fn wait_published(&mut self, node: usize, limit: Duration) -> Result<usize, BenchError> {
        match self.child_of(node)?.receive(limit).await? {
            ChildResponse::Published(count) => Ok(count),
            _ => Err(BenchError::Ended(node)),
        }
    }

    /// Waits until every live node has `count` updates starting at `first`, or progress stalls for `limit`.
    pub(crate) async fn wait_delivered(
        &mut self,
        first: usize,
        count: usize,
        limit: Duration,
    ) -> Result<DeliveryTimes, BenchError> {
        let (mut seen, mut last_progress) = (self.progress.read()?, Instant::now());
        loop {
            sleep(Duration::from_micros(500)).await;
            let now = self.progress.read()?;
            if now != seen {
                (seen, last_progress) = (now, Instant::now());
                continue;
            }
            let all = self
                .alive()
                .iter()
                .all(|node| usize::try_from(seen.get(*node).copied().unwrap_or(0)).unwrap_or(0) >= self.next_update);
            if all || last_progress.elapsed() > QUIET_PERIOD {
                let times = self.times(first, count).await?;
                if times.missing() == 0 || last_progress.elapsed() > limit {
                    return Ok(times);
                }
                sleep(QUIET_PERIOD).await;
            }
        }
    }

    /// Collects the delivery times of a range of updates from all live nodes.
    pub(crate) async fn times(&mut self, first: usize, count: usize) -> Result<DeliveryTimes, BenchError> {
        let mut nodes = Vec::new();
        for child in self.children.iter_mut().filter(|child| child.alive) {
            if let ChildResponse::Times(times) = child.request(&ChildRequest::Times { first, count }).await? {
                nodes.extend((child.from..child.to).zip(times));
            }
        }
        Ok(DeliveryTimes { nodes })
    }

    /// Waits until every live node has the latest version of each untimed file, or progress stalls for `limit`. Returns
    /// the number of stale files, summed over nodes.
    pub(crate) async fn wait_delivered_untimed(
        &mut self,
        updates: usize,
        limit: Duration,
    ) -> Result<usize, BenchError> {
        let (mut seen, mut last_progress) = (usize::MAX, Instant::now());
        loop {
            let mut behind = 0;
            for child in self.children.iter_mut().filter(|child| child.alive) {
                if let ChildResponse::Behind(files) = child.request(&ChildRequest::Behind { updates }).await? {
                    behind += files;
                }
            }
            if behind < seen {
                (seen, last_progress) = (behind, Instant::now());
            }
            if behind == 0 || last_progress.elapsed() > limit {
                return Ok(behind);
            }
            sleep(QUIET_PERIOD).await;
        }
    }

    /// Samples cumulative CPU time and traffic.
    pub(crate) async fn usage(&mut self) -> Result<Usage, BenchError> {
        let mut written = WriteCounters::default();
        let mut cpu_us = 0;
        for child in self.children.iter_mut().filter(|child| child.alive) {
            if let ChildResponse::Traffic(more) = child.request(&ChildRequest::Traffic).await? {
                written.writes += more.writes;
                written.bytes += more.bytes;
                written.control += more.control;
            }
            cpu_us += procfs::cpu_us(child.pid);
        }
        Ok(Usage { at: Instant::now(), cpu_us, wire_bytes: procfs::loopback_bytes(), written })
    }

    /// Returns the index and memory usage of each live process.
    pub(crate) fn memory(&self) -> impl Iterator<Item = (usize, Memory)> {
        self.children
            .iter()
            .enumerate()
            .filter(|(_, child)| child.alive)
            .map(|(number, child)| (number, procfs::memory(child.pid)))
    }

    pub(crate) fn kill(&mut self, process: usize) -> Result<(), BenchError> {
        if let Some(child) = self.children.get_mut(process) {
            child.process.start_kill()?;
            child.alive = false;
        }
        Ok(())
    }

    pub(crate) fn signal(&self, process: usize, signal: Signal) -> Result<(), BenchError> {
        let pid = self.children.get(process).and_then(|child| Pid::from_raw(child.pid.cast_signed()));
        Ok(kill_process(pid.ok_or(BenchError::NoSuchNode(process))?, signal).map_err(std::io::Error::from)?)
    }

    fn child_of(&mut self, node: usize) -> Result<&mut ChildProcess, BenchError> {
        let child = self.children.iter_mut().find(|child| (child.from..child.to).contains(&node));
        child.ok_or(BenchError::NoSuchNode(node))
    }
}
