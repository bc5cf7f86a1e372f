//! Measures the time that a staged rollout to many simulated machines takes beyond its soaks, and its cost to the server.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_base::names::name_key;
use grapevine_control::wire::policy::{Policy, Stage};
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use serde::Serialize;
use shared::ids::Version;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::args::BenchFleet;
use crate::fleet::server::{POLL_INTERVAL, Server, is_up_to_date};
use crate::fleet::simulated::{Catalogue, Machine};
use crate::latency::{counter_delta, to_f64};
use crate::rest::USER;
use crate::timeouts::STALL_TIMEOUT;
use crate::{BenchError, procfs};

/// The limit of parallel trials is the fleet divided by this.
const WAVES: usize = 20;

#[derive(Debug, Serialize)]
pub(super) struct StagesReport {
    machines: usize,
    max_parallel: usize,
    /// Sum of the soaks that cannot overlap.
    soak_seconds: f64,
    /// Time from the upload until the promotion.
    seconds: f64,
    /// The server's CPU time in that period.
    cpu_seconds: f64,
    /// Whether each trial adds a deployment to its machine.
    is_configuration: bool,
}

impl StagesReport {
    pub(super) fn summary(&self) -> String {
        let Self { machines, max_parallel, soak_seconds, seconds, cpu_seconds, is_configuration } = self;
        let content = if *is_configuration { " of a fleet configuration" } else { "" };
        format!(
            "--- staged rollout{content} to {machines} simulated machines, {max_parallel} at once ---\n\
             promoted     after {seconds:.2} s, of which {soak_seconds:.2} s are soaks\n\
             server       {cpu_seconds:.2} s of CPU time"
        )
    }
}

pub(super) async fn run(args: &BenchFleet, is_configuration: bool) -> Result<StagesReport, BenchError> {
    let machines = args.machines;
    let server = Server::start(true).await?;
    let file = server.rest.upload(None, "base".into()).await?;
    let catalogue = Arc::new(Catalogue::new(std::slice::from_ref(&file))?);
    let owner = USER.parse().map_err(io::Error::other)?;
    let deployed = name_key(&owner, &file.filename);
    let mut running = JoinSet::new();
    for name in (0..machines).map(|number| format!("machine-{number}")) {
        let mut machine = Machine::new(&server.enrol(&name).await?, name, Vec::new(), vec![deployed])?;
        machine.added = is_configuration.then(|| name_key(&owner, "added"));
        running.spawn(machine.run(server.peer_addr.into(), Arc::clone(&catalogue)));
    }
    server.wait_for("all simulated machines to report", &file, machines, is_up_to_date).await?;

    let max_parallel = machines.div_ceil(WAVES);
    let waves = to_f64(machines.div_ceil(max_parallel));
    let soak_ms = u64::try_from(args.idle.div_f64(waves).as_millis()).map_err(io::Error::other)?;
    let limit = u32::try_from(max_parallel).map_err(io::Error::other)?;
    let policy = Policy { stages: vec![Stage::ALL], max_parallel: limit, soak_ms, ..Policy::default() };
    server.rest.put(&format!("/files/{}/policy", file.id), &policy).await?;
    sleep(args.rest).await;

    let started = Instant::now();
    let cpu_us = procfs::process_cpu_us(server.pid());
    server.rest.upload(Some((&file.id, Version(file.version))), "candidate".into()).await?;
    let soaks = Duration::from_millis(soak_ms).mul_f64(waves);
    sleep(soaks.saturating_sub(started.elapsed())).await;
    while server.rest.get::<StagesOut>(&format!("/files/{}/stages", file.id)).await?.state != StagesState::Promoted {
        if started.elapsed() > soaks + STALL_TIMEOUT {
            return Err(BenchError::TimedOut("the promotion"));
        }
        sleep(POLL_INTERVAL).await;
    }
    let seconds = started.elapsed().as_secs_f64();
    let cpu_seconds = counter_delta(cpu_us, procfs::process_cpu_us(server.pid())) / 1e6;
    let soak_seconds = soaks.as_secs_f64();
    Ok(StagesReport { machines, max_parallel, soak_seconds, seconds, cpu_seconds, is_configuration })
}
