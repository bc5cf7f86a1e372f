//! Starts the pipeline's tasks. This crate then compiles them once, instead of each caller.

use std::net::SocketAddr;

use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_net::dial::HostPort;
use grapevine_net::pki::Cluster;
use grapevine_storage::store::Store;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::bridge::{self, BridgeConfig};
use crate::broker::amqp::Amqp;
use crate::broker::embedded::Embedded;
use crate::{outbox_depth, relay};

#[derive(Debug, Clone)]
pub enum AnyBroker {
    Embedded(Embedded),
    Amqp(Amqp),
}

impl AnyBroker {
    pub fn start_bridge(
        self,
        entries: watch::Receiver<Vec<HostPort>>,
        hub: Option<Hub>,
        config: BridgeConfig,
        tasks: &Tasks,
    ) -> JoinHandle<()> {
        let token = tasks.token().clone();
        match self {
            Self::Embedded(broker) => tasks.spawn(bridge::run(broker, entries, hub, config, token)),
            Self::Amqp(broker) => tasks.spawn(bridge::run(broker, entries, hub, config, token)),
        }
    }

    /// Starts the relay, and the monitor of the outbox's depth.
    pub fn start_relay(
        self,
        cluster: Cluster,
        store: Store,
        hub: Hub,
        content_at: watch::Receiver<Option<SocketAddr>>,
        tasks: &Tasks,
    ) {
        let token = tasks.token().clone();
        tasks.spawn(outbox_depth::run(store.clone(), hub.clone(), token.clone()));
        match self {
            Self::Embedded(broker) => tasks.spawn(relay::run(cluster, store, broker, hub, content_at, token)),
            Self::Amqp(broker) => tasks.spawn(relay::run(cluster, store, broker, hub, content_at, token)),
        };
    }
}
