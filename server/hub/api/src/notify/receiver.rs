//! Posts a notification to one URL. The URL is a secret, so messages use its number.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use grapevine_base::error_chain::root_cause;
use grapevine_base::text::unquote;
use grapevine_base::timers::scaled;
use grapevine_control::notify::backlog::Attempt;
use grapevine_control::wire::notification::Notification;
use grapevine_net::tls::Trust;
use reqwest::header::RETRY_AFTER;
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode};
use shared::format::{printable, truncated};
use url::{Host, Url};

use crate::notify::chat;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const USER_AGENT: &str = concat!("Grapevine/", env!("CARGO_PKG_VERSION"));
const MAX_REASON_BYTES: usize = 200;
/// A shorter part of a URL is taken for an ordinary word.
const MIN_SECRET_BYTES: usize = 8;

#[derive(Clone, PartialEq, Eq)]
pub struct ReceiverUrl(Url);

#[derive(Debug)]
pub(super) struct Receiver {
    /// Its position among the values of `--notify`, from 1.
    pub(super) number: usize,
    url: ReceiverUrl,
    client: Client,
}

pub(super) struct Failure {
    pub(super) attempt: Attempt,
    pub(super) reason: String,
    /// The least pause before another attempt.
    pub(super) retry_after: Duration,
}

impl ReceiverUrl {
    pub fn is_encrypted(&self) -> bool {
        self.0.scheme() == "https"
    }

    /// Removes the parts of the URL from a text, which may quote the request.
    fn redact(&self, text: &str) -> String {
        let parts = self.0.as_str().split(['/', '?', '&', '=', '@', ':']).filter(|part| part.len() >= MIN_SECRET_BYTES);
        parts.chain(self.0.host_str()).fold(text.to_owned(), |text, part| text.replace(part, "…"))
    }

    fn is_loopback(&self) -> bool {
        match self.0.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            name => name == Some(Host::Domain("localhost")),
        }
    }
}

impl FromStr for ReceiverUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = unquote(text);
        let is_list = text.contains(char::is_whitespace) || text.contains(",http");
        match Url::parse(text) {
            Ok(url) if ["http", "https"].contains(&url.scheme()) && !is_list => Ok(Self(url)),
            _ => Err("expected one http or https URL; repeat the flag for more"),
        }
    }
}

impl fmt::Debug for ReceiverUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReceiverUrl(…)")
    }
}

impl Receiver {
    pub(super) fn new(number: usize, url: ReceiverUrl, trust: Option<&Trust>) -> reqwest::Result<Self> {
        let builder =
            Client::builder().user_agent(USER_AGENT).redirect(Policy::none()).timeout(scaled(REQUEST_TIMEOUT));
        let builder = if url.is_loopback() { builder.no_proxy() } else { builder };
        let builder = match trust {
            Some(trust) => builder.tls_backend_preconfigured((*trust.config()).clone()),
            // Plain HTTP must work on a machine without system CA certificates.
            None => builder.tls_certs_only([]),
        };
        Ok(Self { number, url, client: builder.build()? })
    }

    pub(super) async fn post(&self, message: &Notification) -> Result<(), Failure> {
        let fail = |attempt, reason: String, retry_after| Failure {
            attempt,
            reason: format!("receiver {} {reason}", self.number),
            retry_after,
        };
        let request = self.client.post(self.url.0.clone()).json(&chat::body(&self.url.0, message));
        let mut response = request.send().await.map_err(|error| {
            let cause = self.url.redact(&root_cause(&error.without_url()));
            fail(Attempt::Unanswered, format!("did not respond: {cause}"), Duration::ZERO)
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let is_temporary =
            status.is_server_error() || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
        let body = response.chunk().await.ok().flatten().unwrap_or_default();
        let body = self.url.redact(&String::from_utf8_lossy(&body)).split_whitespace().collect::<Vec<_>>().join(" ");
        let reason = format!("returned {status}: {}", printable(truncated(&body, MAX_REASON_BYTES)));
        let attempt = if is_temporary { Attempt::Deferred } else { Attempt::Refused };
        Err(fail(attempt, reason.trim_end_matches([':', ' ']).to_owned(), retry_after(&response).unwrap_or_default()))
    }
}

/// Reads a number of seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(response: &Response) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
    let until = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    text.parse().ok().map(Duration::from_secs).or_else(until)
}
