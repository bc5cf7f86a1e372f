//! Refuses the clients on other machines whom the server could not serve safely: all of them without accounts, and those
//! whose tokens would travel in clear.

use std::sync::Arc;

use axum::http::request::Parts;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_net::enclosure::Enclosure;

use crate::HttpConfig;
use crate::error::ApiError;
use crate::headers::forwarded::is_remote;
use crate::middleware::origin_check;
use crate::monitor::Monitor;

/// The operator's choices that open the API further.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Allowances {
    pub unauthenticated: bool,
    pub plain_http: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Exposure {
    pub(crate) config: HttpConfig,
    /// `None` on a peer's dashboard.
    pub(crate) monitor: Option<Monitor>,
    pub(crate) peer_ports: Option<Arc<Enclosure>>,
}

impl Exposure {
    pub(crate) fn admit(&self, request: &Parts, requires_auth: bool) -> Result<(), ApiError> {
        let config = &self.config;
        // The peers must be alone before the first user's upload reaches them.
        if requires_auth && let Some(ports) = &self.peer_ports {
            ports.close();
        }

        if is_remote(request)
            && !(requires_auth && config.proxies.terminates_tls(request))
            && let Some(refusal) = self.refusal(requires_auth)
        {
            return Err(refusal);
        }
        // The server is effectively on loopback, where a page in a local browser could reach it through DNS rebinding.
        if !requires_auth && !config.allowances.unauthenticated {
            return origin_check::require_known_host(config, request);
        }
        Ok(())
    }

    /// Raises the condition before the first client is refused, if the listener is meant for other machines.
    pub(crate) fn announce(&self, requires_auth: bool) {
        let is_behind_proxy = requires_auth && self.config.proxies.is_configured();
        if !self.config.local_only && !is_behind_proxy {
            self.refusal(requires_auth);
        }
    }

    /// Returns why a direct client on another machine is refused, if it is, and raises that condition.
    fn refusal(&self, requires_auth: bool) -> Option<ApiError> {
        let HttpConfig { allowances, uses_tls, .. } = self.config;
        let (condition, refusal) = if requires_auth {
            (!uses_tls && !allowances.plain_http).then_some((ConditionCode::ApiUnencrypted, ApiError::PlainHttp))?
        } else if allowances.unauthenticated {
            return None;
        } else {
            // The client is a stranger, so the remedy names no data directory.
            let remedy = "add a user with `grapevine user add NAME --role admin` and pass --tls-self-signed, or ";
            (ConditionCode::ApiLocalOnly, ApiError::LocalOnly(if self.monitor.is_some() { remedy } else { "" }))
        };

        if let Some(monitor) = &self.monitor {
            monitor.note_refusal(condition, refusal.to_string());
        }
        Some(refusal)
    }
}
