//! Owns the connections between processes, and the certificates that authenticate them.
//!
//! 1. [`pki`] loads the machine's cluster credentials, or enrols it.
//! 2. [`dial`] resolves an address and connects to it.
//! 3. [`connection`] makes the TLS handshake and frames the messages. All peer traffic passes through it.
//! 4. [`peer_client`] and [`status_link`] use a connection for the bridge's submissions and for status reports.
//!
//! [`tls`] is for the connections outside the cluster: HTTPS, RabbitMQ and PostgreSQL.

pub mod connection;
pub mod dial;
pub mod enclosure;
pub mod peer_client;
pub mod pki;
pub mod rate_limit;
pub mod status_link;
pub mod tls;
