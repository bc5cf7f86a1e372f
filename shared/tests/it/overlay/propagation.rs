//! Broadcast cost and latency without faults.

use std::time::Duration;

use shared::gossip::config::Config;
use shared::sim::network::Network;
use shared::sim::report::Report;
use shared::sim::scenario::{Action, Scenario, ScenarioName};
use shared::sim::world::World;

use crate::overlay::{LIMIT, check, components};
use crate::seeds::seeds;

/// Upper bounds for a broadcast to 1,000 peers, averaged over the seeds.
struct Bounds {
    /// Relative message redundancy.
    rmr: f64,
    /// Last delivery hop.
    ldh: f64,
    /// Milliseconds until the last delivery.
    last_ms: f64,
}

/// Measured over 5 seeds: redundancy 0.000, 6.0 hops, 175 to 184 ms.
const ONE_SENDER: Bounds = Bounds { rmr: 0.01, ldh: 8.0, last_ms: 230.0 };
/// Measured over 5 seeds: redundancy 0.001 to 0.002, 9.8 to 10.5 hops, 247 to 305 ms.
const RANDOM_SENDERS: Bounds = Bounds { rmr: 0.05, ldh: 12.0, last_ms: 340.0 };
/// Maximum last delivery hop when all peers join within a second. Measured: 6.0, or 14.9 if the contact keeps its most
/// recent joiners as neighbours.
const MASS_JOIN_LDH: f64 = 9.0;

fn check_spread(name: ScenarioName, bounds: &Bounds) {
    let reports: Vec<Report> = seeds(1).map(|seed| check(name, 1000, seed).1).collect();
    let count = f64::from(u32::try_from(reports.len()).unwrap());
    let mean = |figure: fn(&Report) -> f64| reports.iter().map(figure).sum::<f64>() / count;
    let (rmr, ldh, last_ms) = (mean(|run| run.rmr), mean(|run| run.ldh), mean(|run| run.last_delivery_ms.mean));
    assert!(rmr <= bounds.rmr, "a redundancy of {rmr:.3}");
    assert!(ldh <= bounds.ldh, "{ldh:.1} hops");
    assert!(last_ms <= bounds.last_ms, "{last_ms:.0} ms");
}

mod slow {
    use super::*;

    #[test]
    fn overlay_single_sender_meets_bounds() {
        check_spread(ScenarioName::OneSender, &ONE_SENDER);
    }

    #[test]
    fn overlay_random_senders_meet_bounds() {
        check_spread(ScenarioName::RandomSenders, &RANDOM_SENDERS);
    }

    #[test]
    fn overlay_stays_shallow_after_mass_join() {
        let mut scenario = Scenario::named(ScenarioName::OneSender, 1000, 1);
        for (at, action) in &mut scenario.actions {
            if let Action::Start(..) = action {
                *at /= 20;
            }
        }
        let mut world = World::new(scenario);
        world.run(LIMIT).unwrap();
        let report = world.report();
        assert_eq!((report.lost, report.unreachable, components(&world)), (0, 0, 1));
        assert!(report.ldh <= MASS_JOIN_LDH, "{:.1} hops", report.ldh);
    }

    #[test]
    fn overlay_delivers_first_updates_after_mass_join_with_census() {
        const PEERS: usize = 200;
        let ms = Duration::from_millis;
        let began = Duration::from_secs(20);
        let joins = (1..PEERS).map(|host| (ms(10), Action::Start(host, 0)));
        let mut actions: Vec<(Duration, Action)> = vec![(Duration::ZERO, Action::Start(0, 0))];
        actions.extend(joins);
        actions.extend((0..5).map(|file| (began + ms(200) * file, Action::Publish(0, file))));
        let network =
            Network { latency: (Duration::from_micros(50), ms(1)), jitter: Duration::ZERO, ..Network::good() };
        let mut world = World::new(Scenario {
            seed: 1,
            hosts: PEERS,
            config: Config::default(),
            network,
            commit: ms(1),
            actions,
            measured_from: Duration::ZERO,
            fault_at: Duration::ZERO,
            faults_end: began + Duration::from_secs(10),
        });
        world.run(LIMIT).unwrap();
        let report = world.report();
        assert_eq!((report.updates, report.lost, report.unreachable), (5, 0, 0));
        assert!(report.last_delivery_ms.max <= 2000.0, "{} ms", report.last_delivery_ms.max);
    }
}
