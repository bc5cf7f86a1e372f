//! A `health` or `ready` check that is a URL.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_control::wire::known::UrlOptions;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode, Url};
use tokio::net::lookup_host;

/// The rest of a longer response is not read.
const MAX_BODY_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct UrlCheck {
    client: Client,
    url: Url,
    /// An HTTPS URL with the name of its `Host` header, by which a server may select its certificate and its site.
    named: Option<Url>,
}

/// Resolves every name to the host of the check's own URL.
#[derive(Debug)]
struct OwnHost(String);

impl Resolve for OwnHost {
    fn resolve(&self, _name: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move { Ok(Box::new(lookup_host((host, 0)).await?) as Addrs) })
    }
}

impl UrlCheck {
    pub(super) fn new(url: &str, options: &UrlOptions) -> Result<Self, String> {
        let url = Url::parse(url).map_err(|error| format!("invalid URL: {error}"))?;
        Ok(Self { client: client(&url, options)?, named: with_tls_name(&url, options), url })
    }

    pub(super) async fn run(&self, timeout: Duration) -> Result<(), Failure> {
        let result = self.client.get(self.named.as_ref().unwrap_or(&self.url).clone()).timeout(timeout).send().await;
        judge(&self.url, result, timeout).await
    }
}

fn with_tls_name(url: &Url, options: &UrlOptions) -> Option<Url> {
    let host = Url::parse(&format!("https://{}", options.headers.get("host")?)).ok()?;
    let mut named = url.clone();
    named.set_host(Some(host.domain()?)).ok()?;
    (url.scheme() == "https" && named != *url).then_some(named)
}

/// Each request has its own connection, because an idle one may lead to a worker of the previous release.
fn client(url: &Url, options: &UrlOptions) -> Result<Client, String> {
    let header = |(name, value): (&String, &String)| {
        let mut value = HeaderValue::from_str(value).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::try_from(name).ok()?, value))
    };
    let headers = options.headers.iter().map(header).collect::<Option<_>>().ok_or("a header is invalid")?;

    let builder = Client::builder().no_proxy().redirect(Policy::none()).pool_max_idle_per_host(0);
    // HTTP/2 names the site in `:authority`, and a proxy may then ignore `Host`.
    let builder = builder.http1_only().dns_resolver(OwnHost(host_of(url).to_owned()));
    let builder = builder.default_headers(headers).tls_danger_accept_invalid_certs(options.skips_verification);
    // Plain HTTP must work on a machine without system CA certificates.
    let builder =
        if url.scheme() == "https" && !options.skips_verification { builder } else { builder.tls_certs_only([]) };
    builder.build().map_err(|error| format!("failed to create an HTTP client: {}", explain(&error)))
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// Leaves out the URL's credentials and query, because other users can read it.
    pub(super) message: String,
    /// Whether the URL is a loopback address at which nothing listens.
    pub(super) is_refused: bool,
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self { message, is_refused: false }
    }
}

/// Leaves out the brackets of an IPv6 address.
fn host_of(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

async fn judge(url: &Url, result: reqwest::Result<Response>, timeout: Duration) -> Result<(), Failure> {
    let place = url.origin().ascii_serialization() + url.path();
    let host = host_of(url);
    let is_local = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());

    let mut response = match result {
        Ok(response) => response,
        Err(error) if error.is_timeout() => return Err(format!("{place} did not respond within {timeout:?}").into()),
        Err(error) => {
            let (cause, kind) = root_cause(error);
            let remedy = if cause.contains("invalid peer certificate") {
                "; to accept it, set `verify = false` beside `url`"
            } else if cause.contains("received fatal alert") {
                r#"; if it selects its certificate by name, set `headers = { Host = "NAME" }` beside `url`"#
            } else {
                ""
            };
            return Err(Failure {
                message: format!("failed to reach {place}: {cause}{remedy}"),
                is_refused: is_local && kind == Some(io::ErrorKind::ConnectionRefused),
            });
        }
    };

    let status = response.status();
    if !status.is_success() {
        return Err(format!("{place} responded with {status}{}", remedy(status)).into());
    }

    // Many servers send the status before they run the code that fails.
    let has_length = response.content_length().is_some() || response.headers().contains_key("transfer-encoding");
    let mut read_bytes = 0;
    while read_bytes < MAX_BODY_BYTES {
        match response.chunk().await {
            Ok(Some(chunk)) => read_bytes += chunk.len(),
            Ok(None) => break,
            Err(error) if error.is_timeout() => {
                return Err(format!("{place} did not finish its response within {timeout:?}").into());
            }
            // Such a body ends with its connection, which some servers reset, or close without ending TLS.
            Err(_) if !has_length => break,
            Err(error) => return Err(format!("the response of {place} broke off: {}", root_cause(error).0).into()),
        }
    }
    Ok(())
}

fn root_cause(error: reqwest::Error) -> (String, Option<io::ErrorKind>) {
    let error = error.without_url();
    let cause = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source()).last().unwrap_or(&error);
    (cause.to_string(), cause.downcast_ref::<io::Error>().map(io::Error::kind))
}

fn remedy(status: StatusCode) -> &'static str {
    match status.as_u16() {
        300..400 => {
            r#"; use the final URL or, if it forces HTTPS, set `headers = { X-Forwarded-Proto = "https" }` beside `url`"#
        }
        400 | 421 => r#"; if it accepts only certain hosts, set `headers = { Host = "NAME" }` beside `url`"#,
        401 | 403 => "; if it needs credentials or a certain Host, set `headers` beside `url`",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn redirect_is_a_failure_whose_message_has_no_secret() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            for status in ["302 Found", "204 No Content"] {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream).lines().take_while(|line| line.as_ref().is_ok_and(|it| !it.is_empty())).count();
                write!(stream, "HTTP/1.1 {status}\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n").unwrap();
            }
        });
        let url = format!("http://user:password@{address}/healthz?token=secret");
        let url_check = UrlCheck::new(&url, &UrlOptions::default()).unwrap();
        let check = || url_check.run(Duration::from_mins(1));
        assert_eq!(
            check().await,
            Err(format!("http://{address}/healthz responded with 302 Found{}", remedy(StatusCode::FOUND)).into())
        );
        assert_eq!(check().await, Ok(()));

        server.join().unwrap();
        assert!(check().await.unwrap_err().is_refused);
    }
}
