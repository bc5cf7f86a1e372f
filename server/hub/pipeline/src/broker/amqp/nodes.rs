//! The nodes of a RabbitMQ cluster, and which one to connect to next.

use std::sync::atomic::{AtomicUsize, Ordering};

use grapevine_base::text::unquote;
use lapin::uri::{AMQPScheme, AMQPUri};
use url::{Host, Url};

use crate::broker::BrokerError;

/// Heartbeat interval; two missed heartbeats end the connection. RabbitMQ advises at least five seconds.
const HEARTBEAT_SECONDS: u16 = 5;

#[derive(Debug)]
pub(super) struct Nodes {
    uris: Vec<AMQPUri>,
    /// Index of the node that is tried first.
    preferred: AtomicUsize,
}

impl Nodes {
    /// Parses a comma-separated list of URLs.
    pub(super) fn parse(list: &str) -> Result<Self, BrokerError> {
        let uris = split_urls(list).iter().map(|url| parse_url(url)).collect::<Result<_, _>>()?;
        let nodes = Self { uris, preferred: AtomicUsize::new(0) };
        if nodes.uris.iter().any(|uri| uri.vhost != nodes.vhost()) {
            return Err(BrokerError::Url("all nodes must use the same virtual host".to_owned()));
        }
        if nodes.any_uses_tls() && nodes.uris.iter().any(|uri| uri.scheme != AMQPScheme::AMQPS) {
            return Err(BrokerError::Url("either all nodes or none must use amqps".to_owned()));
        }
        Ok(nodes)
    }

    pub(super) fn vhost(&self) -> &str {
        self.uris.first().map_or("/", |uri| &uri.vhost)
    }

    pub(super) fn any_uses_tls(&self) -> bool {
        self.uris.iter().any(|uri| uri.scheme == AMQPScheme::AMQPS)
    }

    /// Lists every node with its index, beginning with the preferred one.
    pub(super) fn in_order(&self) -> Vec<(usize, &AMQPUri)> {
        let mut nodes: Vec<_> = self.uris.iter().enumerate().collect();
        nodes.rotate_left(self.preferred.load(Ordering::Relaxed));
        nodes
    }

    /// Returns `HOST:PORT` of the preferred node.
    pub(super) fn address(&self) -> String {
        let preferred = self.uris.get(self.preferred.load(Ordering::Relaxed));
        preferred.map_or_default(|uri| format!("{}:{}", uri.authority.host, uri.authority.port))
    }

    pub(super) fn prefer(&self, node: usize) {
        self.preferred.store(node % self.uris.len(), Ordering::Relaxed);
    }
}

/// Splits a comma-separated list of AMQP URLs. A comma that no URL follows belongs to a password or a path.
pub fn split_urls(list: &str) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for piece in list.trim_end_matches(',').split(',') {
        let start = piece.trim_start_matches([' ', '"', '\'']).to_ascii_lowercase();
        match urls.last_mut().filter(|_| !start.starts_with("amqp://") && !start.starts_with("amqps://")) {
            Some(url) => url.extend([",", piece]),
            None => urls.push(piece.to_owned()),
        }
    }
    urls.iter().map(|url| unquote(url).to_owned()).collect()
}

/// Parses an AMQP URL, working around lapin's parser treating IPv6 literals as localhost.
fn parse_url(text: &str) -> Result<AMQPUri, BrokerError> {
    let mut uri: AMQPUri = text.parse().map_err(BrokerError::Url)?;
    let url = Url::parse(text).map_err(|error| BrokerError::Url(error.to_string()))?;
    if let Some(Host::Ipv6(ip)) = url.host() {
        uri.authority.host = ip.to_string();
    }
    uri.query.heartbeat.get_or_insert(HEARTBEAT_SECONDS);
    Ok(uri)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_host_is_not_parsed_as_localhost() {
        for (url, host) in [
            ("amqp://me:secret@[2001:db8::7]:5673/v", "2001:db8::7"),
            ("amqps://[::1]/", "::1"),
            ("amqp://10.0.0.7", "10.0.0.7"),
            ("amqp://rabbit.example/", "rabbit.example"),
            ("amqp://", "localhost"),
        ] {
            assert_eq!(parse_url(url).unwrap().authority.host, host, "{url}");
        }
    }

    #[test]
    fn list_is_split_only_between_urls() {
        for list in
            ["amqp://me:a,b@one,amqps://two", "'amqp://me:a,b@one', \"amqps://two\",", "amqp://me:a,b@one, amqps://two"]
        {
            assert_eq!(split_urls(list), ["amqp://me:a,b@one", "amqps://two"], "{list}");
        }
        for invalid in ["", "amqp://one/a,amqp://two/b", "amqps://one,amqp://two"] {
            assert!(matches!(Nodes::parse(invalid), Err(BrokerError::Url(_))), "{invalid}");
        }
    }

    #[test]
    fn order_wraps_around_from_the_preferred_node() {
        let nodes = Nodes::parse("amqp://a,amqp://b,amqp://c").unwrap();
        nodes.prefer(2);
        assert_eq!(nodes.in_order().iter().map(|(index, _)| *index).collect::<Vec<_>>(), [2, 0, 1]);
        nodes.prefer(3);
        assert_eq!(nodes.address(), "a:5672");
    }
}
