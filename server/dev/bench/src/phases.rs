//! Runs the selected phases of the gossip benchmark and collects their results.

use std::time::Duration;

use shared::rng::Rng;
use tokio::time::sleep;

use crate::args::{BenchGossip, Phase, System};
use crate::cluster::Cluster;
use crate::control::Stream;
use crate::report::GossipReport;
use crate::{BenchError, PrintLine, cpu_load, kill, partition, pause, procfs, rejoin, steady_state, versions};

/// Number of unmeasured warm-up updates. The first update floods the overlay, and its duplicates prune the tree.
const WARM_UP_UPDATES: usize = 10;
/// Rate (updates per second) and duration (seconds) of the paced stream.
const PACED: (usize, usize) = (1000, 5);
/// Minimum processes for a fault phase: a publisher, a victim and an observer.
const MIN_FAULT_PROCESSES: usize = 3;

/// Total number of timed updates that the selected phases publish.
pub(crate) fn update_count(args: &BenchGossip) -> usize {
    let of_phase = |phase: &Phase| match phase {
        Phase::Idle | Phase::Versions => 0,
        Phase::Alone => 2 * args.rounds,
        Phase::Streams => PACED.0 * PACED.1 + 2 * args.burst,
        Phase::Stop => pause::update_count(args.stop_rate, args.stop),
        Phase::Kill => args.runs * kill::update_count(),
        Phase::Split => partition::update_count(args.split),
        Phase::Newcomer | Phase::Difference => 1,
        Phase::Busy => cpu_load::update_count(args.busy),
    };
    WARM_UP_UPDATES + args.phases.iter().map(of_phase).sum::<usize>()
}

/// Runs the selected phases against Grapevine or the baseline.
pub(crate) async fn run(
    cluster: &mut Cluster,
    system: System,
    print: &mut PrintLine<'_>,
) -> Result<GossipReport, BenchError> {
    let joined_ms = cluster.join().await?.as_secs_f64() * 1000.0;
    sleep(if system == System::Grapevine { cluster.args.rest } else { Duration::ZERO }).await;
    let mut report = GossipReport { joined_ms, private_kib: private_kib(cluster), ..GossipReport::default() };
    let mut warm = false;
    for phase in cluster.args.phases.clone() {
        if system == System::Tree && !phase.has_baseline() {
            continue;
        }
        if phase.is_fault() && cluster.processes() < MIN_FAULT_PROCESSES {
            print(format!("skipping {phase:?}: it needs at least {MIN_FAULT_PROCESSES} processes"))?;
            continue;
        }
        if phase != Phase::Idle && !std::mem::replace(&mut warm, true) {
            steady_state::single_updates(cluster, WARM_UP_UPDATES, 0.0, || 0).await?;
        }
        measure(cluster, phase, &mut report, print).await?;
    }
    Ok(report)
}

async fn measure(
    cluster: &mut Cluster,
    phase: Phase,
    report: &mut GossipReport,
    print: &mut PrintLine<'_>,
) -> Result<(), BenchError> {
    match phase {
        Phase::Idle => {
            let idle = steady_state::idle(cluster).await?;
            print(format!(
                "idle            per node: {:.0} B/s, {:.0} ppm of a core, {} KiB private memory",
                idle.wire_bytes, idle.cpu_ppm, report.private_kib
            ))?;
            report.idle = Some(idle);
        }
        Phase::Alone => single_updates(cluster, report, print).await?,
        Phase::Streams => streams(cluster, report, print).await?,
        Phase::Stop => {
            let stop = pause::run(cluster).await?;
            print(stop.summary())?;
            report.lost += stop.lost;
            report.stop = Some(stop);
        }
        Phase::Kill => {
            let kill = kill::run(cluster, print).await?;
            print(kill.summary("kill"))?;
            report.lost += kill.lost + kill.lost_at_return;
            report.kill = Some(kill);
        }
        Phase::Split => {
            let split = partition::run(cluster).await?;
            print(split.summary())?;
            report.lost += split.lost;
            report.split = Some(split);
        }
        Phase::Newcomer => {
            let newcomer = rejoin::newcomer(cluster).await?;
            print(newcomer.summary("newcomer"))?;
            report.lost += newcomer.lost;
            report.newcomer = Some(newcomer);
        }
        Phase::Difference => {
            let difference = rejoin::difference(cluster).await?;
            print(difference.summary("difference"))?;
            report.lost += difference.lost;
            report.difference = Some(difference);
        }
        Phase::Versions => {
            let versions = versions::run(cluster).await?;
            print(versions.summary())?;
            report.lost += versions.lost;
            report.versions = Some(versions);
        }
        Phase::Busy => {
            let busy = cpu_load::run(cluster).await?;
            print(busy.summary())?;
            report.lost += busy.lost;
            report.busy = Some(busy);
        }
    }
    Ok(())
}

async fn single_updates(
    cluster: &mut Cluster,
    report: &mut GossipReport,
    print: &mut PrintLine<'_>,
) -> Result<(), BenchError> {
    let BenchGossip { nodes, rounds, seed, .. } = cluster.args;
    let idle = report.idle.map_or(0.0, |idle| idle.wire_bytes);
    let one = steady_state::single_updates(cluster, rounds, idle, || 0).await?;
    print(one.summary("one sender"))?;
    let mut rng = Rng::from_seed(seed);
    let random = steady_state::single_updates(cluster, rounds, idle, || rng.pick(0..nodes).unwrap_or(0)).await?;
    print(random.summary("random senders"))?;
    report.lost += one.lost + random.lost;
    (report.one_sender, report.random_senders) = (Some(one), Some(random));
    Ok(())
}

async fn streams(
    cluster: &mut Cluster,
    report: &mut GossipReport,
    print: &mut PrintLine<'_>,
) -> Result<(), BenchError> {
    let BenchGossip { burst, window, .. } = cluster.args;
    let paced = steady_state::stream(cluster, Stream::paced(PACED.0 * PACED.1, PACED.0)).await?;
    print(paced.summary("paced 1000/s"))?;
    let in_flight = steady_state::stream(cluster, Stream::unpaced(burst, window)).await?;
    print(in_flight.summary(&format!("{window} in flight")))?;
    let burst = steady_state::stream(cluster, Stream::unpaced(burst, 0)).await?;
    print(burst.summary("burst"))?;
    let private_kib_after = private_kib(cluster);
    print(format!("memory          {private_kib_after} KiB private per node after the streams"))?;
    report.lost += paced.lost + in_flight.lost + burst.lost;
    report.private_kib_after = Some(private_kib_after);
    (report.paced, report.window, report.burst) = (Some(paced), Some(in_flight), Some(burst));
    Ok(())
}

/// Mean private memory per live node, in KiB.
fn private_kib(cluster: &Cluster) -> u64 {
    let nodes = u64::try_from(cluster.alive().len()).unwrap_or(u64::MAX);
    cluster.memory().map(|(_, memory)| memory.private).sum::<u64>() / nodes.max(1)
}

/// Formats the system load averages as a report line.
pub(crate) fn load() -> String {
    format!("load            {}", procfs::load())
}
