//! `grapevine bridge`: forwards updates from RabbitMQ to the peers.

use grapevine_api::monitor::{Components, Host};
use grapevine_base::events::Hub;
use grapevine_base::shutdown::{StopSignals, Tasks};
use grapevine_pipeline::bridge::BridgeConfig;
use grapevine_pipeline::services::AnyBroker;
use shared::wire::enrolment::Role;
use tokio::sync::watch;

use crate::args::bridge::Bridge;
use crate::commands::{SHUTDOWN_TIMEOUT, amqp, membership, service};

pub(super) async fn run(flags: Bridge, mut signals: StopSignals) -> anyhow::Result<()> {
    let tasks = Tasks::default();
    let broker = amqp(&flags.amqp_url, &flags.queue, &flags.authorities)?;
    let host = Host { data_dir: flags.data_dir.clone(), ..Host::default() };
    let monitor = service::start_monitor("bridge", &flags.ops, host, &tasks).await?;
    // Only the operations listener reads this hub, and it needs no files.
    let hub = flags.ops.ops_listen.map(|_| Hub::new(0, true));
    // Do not check for other queue consumers: several bridges may share a queue for failover.
    let cluster = membership::load(&flags.cluster, flags.data_dir.as_deref(), Role::Bridge).await?;
    membership::spawn_maintenance(&cluster, flags.data_dir.as_deref(), hub.as_ref(), &tasks);
    let config = BridgeConfig::new(&cluster, watch::Sender::new(None))?;
    // The peer list never changes, but the sender must stay alive until shutdown.
    let (_entries, entries) = watch::channel(flags.entries);
    AnyBroker::Amqp(broker).start_bridge(entries, hub.clone(), config, &tasks);
    if let Some(hub) = hub {
        monitor.attach(Components::Bridge(hub));
        monitor.set_waiting(None);
    }
    service::report_started();
    signals.asked_to_stop().await;
    service::report_stopping(&monitor);
    tasks.shut_down(SHUTDOWN_TIMEOUT).await;
    Ok(())
}
