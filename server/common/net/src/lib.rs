//! Dialling, TLS, peer connections and the cluster PKI.

pub mod connection;
pub mod dial;
pub mod peer_client;
pub mod pki;
pub mod rate_limit;
pub mod status_link;
pub mod tls;
