//! Posts notifications to one URL, in order, and retries them. The URL is a secret, so messages use its number.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use grapevine_base::clock;
use grapevine_base::error_chain::root_cause;
use grapevine_base::text::unquote;
use grapevine_base::timers::scaled;
use grapevine_control::wire::notification::Notification;
use grapevine_net::tls::Trust;
use reqwest::header::RETRY_AFTER;
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode};
use shared::backoff::Backoff;
use shared::format::counted;
use shared::rng::Rng;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{Instant, sleep};
use tracing::warn;
use url::{Host, Url};

use crate::monitor::Monitor;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(1) };
/// At this age, a message is dropped, so that one which the receiver cannot process does not block the others.
const RETRY_TIME: Duration = Duration::from_hours(1);

#[derive(Clone, PartialEq, Eq)]
pub struct ReceiverUrl(Url);

#[derive(Debug)]
pub(super) struct Receiver {
    /// Its position among the values of `--notify`, from 1.
    number: usize,
    url: ReceiverUrl,
    client: Client,
}

struct Failure {
    reason: String,
    /// The least pause before another attempt, or `None` if that would fail too.
    retry_after: Option<Duration>,
}

impl ReceiverUrl {
    pub fn is_encrypted(&self) -> bool {
        self.0.scheme() == "https"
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
        let builder = Client::builder().redirect(Policy::none()).timeout(scaled(REQUEST_TIMEOUT));
        let builder = if url.is_loopback() { builder.no_proxy() } else { builder };
        let builder = match trust {
            Some(trust) => builder.tls_backend_preconfigured((*trust.config()).clone()),
            // Plain HTTP must work on a machine without system CA certificates.
            None => builder.tls_certs_only([]),
        };
        Ok(Self { number, url, client: builder.build()? })
    }

    /// Each message comes with the time of its creation.
    pub(super) async fn run(self, mut queue: broadcast::Receiver<(Instant, Notification)>, monitor: Monitor) {
        let mut rng = Rng::from_seed(clock::now_ms());
        let mut dropped = 0;
        loop {
            match queue.recv().await {
                Ok((created, mut message)) => {
                    if dropped > 0 {
                        message.text = format!("({} dropped) {}", counted(dropped, "earlier message"), message.text);
                    }
                    let is_delivered = self.deliver(&message, created + RETRY_TIME, &monitor, &mut rng).await;
                    dropped = if is_delivered { 0 } else { dropped + 1 };
                }
                Err(RecvError::Lagged(count)) => {
                    warn!("[Notify] dropped the oldest {count} messages for receiver {}", self.number);
                    dropped += count;
                }
                Err(RecvError::Closed) => return,
            }
        }
    }

    async fn deliver(&self, message: &Notification, deadline: Instant, monitor: &Monitor, rng: &mut Rng) -> bool {
        for attempt in (0..).take_while(|_| Instant::now() < deadline) {
            let Err(Failure { reason, retry_after }) = self.post(message).await else {
                monitor.set_receiver_failure(self.number, None);
                return true;
            };
            monitor.set_receiver_failure(self.number, Some(reason));
            let Some(pause) = retry_after else { break };
            sleep(pause.min(RETRY_TIME).max(BACKOFF.delay(attempt, rng))).await;
        }
        warn!("[Notify] dropped a message for receiver {}: {}", self.number, message.text);
        false
    }

    async fn post(&self, message: &Notification) -> Result<(), Failure> {
        let response = self.client.post(self.url.0.clone()).json(message).send().await.map_err(|error| {
            let cause = root_cause(&error.without_url()).replace(self.url.0.host_str().unwrap_or("…"), "…");
            Failure { reason: format!("did not respond: {cause}"), retry_after: Some(Duration::ZERO) }
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let is_temporary =
            status.is_server_error() || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
        let retry_after = is_temporary.then(|| retry_after(&response).unwrap_or_default());
        Err(Failure { reason: format!("returned {status}"), retry_after })
    }
}

/// Reads a number of seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(response: &Response) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
    let until = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    text.parse().ok().map(Duration::from_secs).or_else(until)
}
