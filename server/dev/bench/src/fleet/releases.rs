//! Measures the requests with which the Releases view opens, when every simulated machine deploys many names.
//! Each name is a service.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use grapevine_base::names::name_key;
use grapevine_control::wire::facts::HealthState;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState};
use grapevine_control::wire::service_status::ServiceStatus;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::BenchError;
use crate::args::BenchFleet;
use crate::fleet::server::{Server, is_up_to_date};
use crate::fleet::simulated::{Catalogue, Machine, service_reports};
use crate::latency::Latency;
use crate::rest::USER;

const MAX_NAMES: usize = 200;
const SERVICES_PER_PAGE: usize = 100;
const REQUESTS: usize = 20;

/// Times are milliseconds.
#[derive(Debug, Serialize)]
pub(super) struct ReleasesReport {
    machines: usize,
    names: usize,
    list: Latency,
    one_name: Latency,
    /// The first page, which has up to 100 services.
    services: Latency,
}

impl ReleasesReport {
    pub(super) fn summary(&self) -> String {
        let Self { machines, names, list, one_name, services } = self;
        format!(
            "--- {machines} simulated machines that each deploy {names} names ---\n\
             all names    p50 {:.1} ms, maximum {:.1} ms\n\
             one name     p50 {:.1} ms, maximum {:.1} ms\n\
             services     p50 {:.1} ms, maximum {:.1} ms",
            list.p50, list.max, one_name.p50, one_name.max, services.p50, services.max
        )
    }
}

pub(super) async fn run(args: &BenchFleet) -> Result<ReleasesReport, BenchError> {
    let machines = args.machines;
    let names = args.files.clamp(1, MAX_NAMES);
    let server = Server::start(true).await?;
    let mut files = Vec::new();
    for number in 0..names {
        files.push(server.rest.publish(&format!("service-{number}"), number.to_string().into()).await?);
    }
    let owner = USER.parse().map_err(io::Error::other)?;
    let deployed: Vec<_> = files.iter().map(|file| name_key(&owner, &file.filename)).collect();
    let catalogue = Arc::new(Catalogue::new(&files)?);
    let reports: Arc<[_]> = service_reports(&files)?.into();
    let mut running = JoinSet::new();
    for name in (0..machines).map(|number| format!("machine-{number}")) {
        let mut machine = Machine::new(&server.enrol(&name).await?, name, Vec::new(), deployed.clone())?;
        machine.services = Arc::clone(&reports);
        running.spawn(machine.run(server.peer_addr.into(), Arc::clone(&catalogue)));
    }
    let file = files.last().ok_or_else(|| io::Error::other("no name was published"))?;
    server.wait_for("all simulated machines to report", file, machines, is_up_to_date).await?;
    sleep(args.rest).await;

    let mut list = Vec::new();
    let mut one_name = Vec::new();
    let mut services = Vec::new();
    for _ in 0..REQUESTS {
        let started = Instant::now();
        let all: Vec<ReleaseOut> = server.rest.get("/releases?limit=500").await?;
        list.push(started.elapsed().as_secs_f64() * 1000.0);
        let started = Instant::now();
        let one: ReleaseOut = server.rest.get(&format!("/files/{}/release", file.id)).await?;
        one_name.push(started.elapsed().as_secs_f64() * 1000.0);
        let started = Instant::now();
        let page: Vec<ServiceStatus> = server.rest.get("/services").await?;
        services.push(started.elapsed().as_secs_f64() * 1000.0);

        let is_whole = |service: &ServiceStatus| service.facts.count(HealthState::Healthy) as usize == machines;
        let has_services = page.len() == names.min(SERVICES_PER_PAGE) && page.iter().all(is_whole);
        if all.len() != names || one.count(ReleaseState::Live) as usize != machines || !has_services {
            return Err(io::Error::other("the server did not list every name and machine").into());
        }
    }
    let [list, one_name, services] = [list, one_name, services].map(Latency::from_samples);
    Ok(ReleasesReport { machines, names, list, one_name, services })
}
