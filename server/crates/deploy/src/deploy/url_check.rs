//! The health check of a deployment whose `health` is a URL.

use std::error::Error;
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

/// The message leaves out the URL's credentials and query, because other users can read it.
pub(super) async fn run(client: &Client, url: &str, timeout: Duration) -> Result<(), String> {
    let request = client.get(url).timeout(timeout).build().map_err(|error| error.without_url().to_string())?;
    let place = request.url().origin().ascii_serialization() + request.url().path();
    match client.execute(request).await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(format!("{place} responded with {}", response.status())),
        Err(error) if error.is_timeout() => Err(format!("{place} did not respond within {timeout:?}")),
        Err(error) => {
            let error = error.without_url();
            let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
            Err(format!("failed to reach {place}: {}", causes.last().map(ToString::to_string).unwrap_or_default()))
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
        std::thread::spawn(move || {
            for status in ["302 Found", "204 No Content"] {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream).lines().take_while(|line| line.as_ref().is_ok_and(|it| !it.is_empty())).count();
                write!(stream, "HTTP/1.1 {status}\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n").unwrap();
            }
        });
        let url = format!("http://user:password@{address}/healthz?token=secret");
        let client = client(&url).unwrap();
        let check = || run(&client, &url, Duration::from_mins(1));
        assert_eq!(check().await, Err(format!("http://{address}/healthz responded with 302 Found")));
        assert_eq!(check().await, Ok(()));
    }
}
