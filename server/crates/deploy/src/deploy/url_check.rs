//! A `health` or `ready` check that is a URL.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use reqwest::Client;
use reqwest::redirect::Policy;

/// Each request has its own connection, because an idle one may lead to a worker of the previous release.
pub(super) fn client(url: &str) -> Result<Client, String> {
    let builder = Client::builder().no_proxy().redirect(Policy::none()).pool_max_idle_per_host(0);
    // Plain HTTP must work on a machine without system CA certificates.
    let builder = if url.starts_with("https:") { builder } else { builder.tls_certs_only([]) };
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

pub(super) async fn run(client: &Client, url: &str, timeout: Duration) -> Result<(), Failure> {
    let request = client.get(url).timeout(timeout).build().map_err(|error| error.without_url().to_string())?;
    let place = request.url().origin().ascii_serialization() + request.url().path();
    let host = request.url().host_str().unwrap_or_default();
    let is_local =
        host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|it: IpAddr| it.is_loopback());

    match client.execute(request).await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(format!("{place} responded with {}", response.status()).into()),
        Err(error) if error.is_timeout() => Err(format!("{place} did not respond within {timeout:?}").into()),
        Err(error) => {
            let error = error.without_url();
            let cause = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source()).last();
            let kind = cause.and_then(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
            Err(Failure {
                message: format!("failed to reach {place}: {}", cause.map(ToString::to_string).unwrap_or_default()),
                is_refused: is_local && kind == Some(io::ErrorKind::ConnectionRefused),
            })
        }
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
        let client = client(&url).unwrap();
        let check = || run(&client, &url, Duration::from_mins(1));
        assert_eq!(check().await, Err(format!("http://{address}/healthz responded with 302 Found").into()));
        assert_eq!(check().await, Ok(()));

        server.join().unwrap();
        assert!(check().await.unwrap_err().is_refused);
    }
}
