//! Released items that the product does not use. Each converts into or calls its current counterpart.

pub(crate) mod queue_monitor {
    use std::future::ready;

    use grapevine_net::pki::Cluster;
    use tokio_util::sync::CancellationToken;

    use crate::queue_monitor::{QueueMonitorConfig, QueueMonitorDeps, run_with_origin};

    /// Monitors the broker until `token` is cancelled, for a process without an origin peer.
    pub async fn run(deps: QueueMonitorDeps, config: QueueMonitorConfig, token: CancellationToken) {
        run_with_origin(deps, Cluster::default(), || ready(Some(Vec::new())), config, token).await;
    }
}

pub(crate) mod relay {
    use std::net::SocketAddr;

    use grapevine_base::events::Hub;
    use grapevine_net::pki::Cluster;
    use grapevine_storage::store::Store;
    use tokio::sync::watch;
    use tokio_util::sync::CancellationToken;

    use crate::broker::Broker;
    use crate::relay::run_in_cluster;

    /// Publishes outbox rows, unsigned, until `token` is cancelled.
    pub async fn run<B: Broker>(
        store: Store,
        broker: B,
        hub: Hub,
        content_at: watch::Receiver<Option<SocketAddr>>,
        token: CancellationToken,
    ) {
        run_in_cluster(Cluster::default(), store, broker, hub, content_at, token).await;
    }
}
