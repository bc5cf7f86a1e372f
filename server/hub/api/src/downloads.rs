//! Serves the release files of `serve --downloads` without a token, and tells `cluster invite` where.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use axum::Router;
use axum::extract;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::IntoResponse;
use axum::routing::get;
use grapevine_base::private_file;
use grapevine_net::dial::HostPort;
use sha2::{Digest as _, Sha256};
use shared::wire::downloads::OfferRecord;
use tokio_util::io::ReaderStream;
use utoipa::OpenApi;

use crate::HttpConfig;
use crate::error::ApiError;
use crate::headers::disposition::attachment;
use crate::memory::reserve_install;
use crate::schemas::Binary;

pub const INSTALLER: &str = "install.sh";
const PATH: &str = "/install";
/// The [`OfferRecord`], in the data directory.
const OFFER_FILE: &str = "downloads.json";
const BUFFER_BYTES: usize = 64 << 10;
/// The buffers of the file, the stream and the connection.
const STREAM_BYTES: u64 = 6 * BUFFER_BYTES as u64;

#[derive(OpenApi)]
#[openapi(paths(send))]
pub(crate) struct Description;

#[derive(Debug)]
pub struct Offer(OfferRecord);

#[derive(Debug, thiserror::Error)]
pub enum OfferError {
    #[error("failed to read {0}")]
    Unreadable(PathBuf, #[source] io::Error),
    #[error(
        "the server's API listens only on {0}; give it a --host that the machines can reach, or its proxy as --allowed-host and --trusted-proxy"
    )]
    Unreachable(SocketAddr),
}

impl Offer {
    /// Records the offer of a server that has started, or that it has none.
    pub fn save(config: &HttpConfig, bound: SocketAddr, data_dir: &Path) -> io::Result<()> {
        let file = data_dir.join(OFFER_FILE);
        let Some(directory) = &config.downloads else {
            return if file.exists() { fs::remove_file(file) } else { Ok(()) };
        };
        let public_host = if config.proxies.is_configured() { config.allowed_hosts.first() } else { None };
        let offer = OfferRecord {
            directory: std::path::absolute(directory)?,
            bound,
            uses_tls: config.uses_tls,
            proxy: public_host.map(|host| format!("https://{}", host.authority(None))),
            path: config.base_path.join(PATH),
        };
        let json = serde_json::to_vec(&offer)?;
        // A server must start on a full disk.
        if fs::read(&file).is_ok_and(|known| known == json) { Ok(()) } else { private_file::write(&file, &json) }
    }

    pub fn load(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(data_dir.join(OFFER_FILE)).ok()?).ok().map(Self)
    }

    /// Returns the shell command that installs a peer. `peer` is the address at which that machine reaches this one.
    ///
    /// # Errors
    /// Fails if the installer is missing, or the machine could not reach the API.
    pub fn install_line(&self, peer: &HostPort, invitation: &str) -> Result<String, OfferError> {
        let url = self.origin(peer)? + &self.0.path;
        let installer = self.0.directory.join(INSTALLER);
        let script = fs::read(&installer).map_err(|error| OfferError::Unreadable(installer, error))?;
        let checksum = Sha256::digest(script).iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        // The checksum authenticates the script, so the certificate need not.
        let flags = if url.starts_with("https:") { "-fsSkO" } else { "-fsSO" };
        // A shell would expand the brackets of an IPv6 address.
        let quote = if url.contains('[') { "'" } else { "" };
        // `sudo` logs its arguments, so the invitation goes to standard input.
        Ok(format!(
            "curl {flags} {quote}{url}/{INSTALLER}{quote} && echo '{checksum}  {INSTALLER}' | sha256sum -c && \
             echo {invitation} | sudo sh {INSTALLER} --from {quote}{url}{quote} --invitation-file -"
        ))
    }

    fn origin(&self, peer: &HostPort) -> Result<String, OfferError> {
        let scheme = if self.0.uses_tls { "https" } else { "http" };
        let ip = self.0.bound.ip();
        match &self.0.proxy {
            Some(origin) => Ok(origin.clone()),
            None if ip.is_ipv4() && ip.is_unspecified() && peer.addr().is_some_and(|addr| addr.is_ipv6()) => {
                Err(OfferError::Unreachable(self.0.bound))
            }
            None if ip.is_unspecified() => Ok(format!("{scheme}://{}", peer.with_port(self.0.bound.port()))),
            None if ip.is_loopback() && !peer.addr().is_some_and(|addr| addr.ip().is_loopback()) => {
                Err(OfferError::Unreachable(self.0.bound))
            }
            None => Ok(format!("{scheme}://{}", self.0.bound)),
        }
    }
}

pub(crate) fn routes<S: Clone + Send + Sync + 'static>(directory: Option<PathBuf>) -> Router<S> {
    let Some(directory) = directory else { return Router::new() };
    let send = move |extract::Path(name): extract::Path<String>| send(directory.clone(), name);
    Router::new().route(&format!("{PATH}/{{name}}"), get(send))
}

/// The directory may hold other files, which stay private.
fn is_release_file(name: &str) -> bool {
    let is_version = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
    let is_package = |start, cpus: [&str; 2]| {
        name.strip_prefix(start).is_some_and(|rest| is_version(rest) && cpus.iter().any(|end| rest.ends_with(end)))
    };
    let is_package = is_package("grapevine-", ["-linux-x86_64.tar.gz", "-linux-aarch64.tar.gz"])
        || is_package("grapevine_", ["_amd64.deb", "_arm64.deb"]);
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+".contains(&byte));
    (is_package && is_plain) || [INSTALLER, "SHA256SUMS"].contains(&name)
}

/// Download a release file
///
/// Needs no token. `grapevine-linux-CPU.tar.gz` is the tarball of the server's own release.
#[utoipa::path(get, path = "/install/{name}", tag = "install",
    params(("name" = String, Path, description = "`install.sh`, `SHA256SUMS`, or a package or tarball")),
    responses(
        (status = 200, description = "The file", body = Binary, content_type = "application/octet-stream"),
        (status = 404, description = "The server does not offer this file"),
        (status = 503, description = "Too many downloads are running; retry later"),
    ))]
async fn send(directory: PathBuf, name: String) -> Result<impl IntoResponse, ApiError> {
    let own_release = |cpu| format!("grapevine-{}-linux-{cpu}", env!("CARGO_PKG_VERSION"));
    let name = name.strip_prefix("grapevine-linux-").map_or_else(|| name.clone(), own_release);
    let path = directory.join(&name);
    let found = tokio::fs::metadata(&path).await.ok().filter(|found| found.is_file() && is_release_file(&name));
    let memory = reserve_install(found.ok_or(ApiError::NoSuchPage)?.len().min(STREAM_BYTES)).await?;
    let internal = |error: io::Error| ApiError::Internal(error.into());
    let file = tokio::fs::File::open(path).await.map_err(internal)?;
    let length = file.metadata().await.map_err(internal)?.len();
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_LENGTH, length.to_string()),
        (CONTENT_DISPOSITION, attachment(&name)),
    ];
    let capacity = usize::try_from(length).unwrap_or(usize::MAX).clamp(1, BUFFER_BYTES);
    Ok((headers, memory.attach(ReaderStream::with_capacity(file, capacity))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_one_that_the_machine_can_reach() {
        for (bound, peer, proxy, expected) in [
            ("0.0.0.0:8000", "hub.example:9001", None, Some("http://hub.example:8000")),
            ("[::]:8000", "[fd00::1]:9001", None, Some("http://[fd00::1]:8000")),
            ("0.0.0.0:8000", "[fd00::1]:9001", None, None),
            ("10.0.0.2:80", "10.0.0.1:9001", None, Some("http://10.0.0.2:80")),
            ("127.0.0.1:8000", "10.0.0.1:9001", Some("https://grape.example"), Some("https://grape.example")),
            ("127.0.0.1:8000", "10.0.0.1:9001", None, None),
        ] {
            let offer = OfferRecord {
                directory: PathBuf::new(),
                bound: bound.parse().unwrap(),
                uses_tls: false,
                proxy: proxy.map(str::to_owned),
                path: String::new(),
            };
            assert_eq!(Offer(offer).origin(&peer.parse().unwrap()).ok().as_deref(), expected);
        }
    }

    #[test]
    fn line_has_the_base_path_and_quotes_an_ipv6_address() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(INSTALLER), "").unwrap();
        let offer = OfferRecord {
            directory: directory.path().to_owned(),
            bound: "[::]:8443".parse().unwrap(),
            uses_tls: true,
            proxy: None,
            path: "/grapevine/install".to_owned(),
        };
        let line = Offer(offer).install_line(&"[fd00::1]:9001".parse().unwrap(), "gv1.x").unwrap();
        let url = "https://[fd00::1]:8443/grapevine/install";
        assert!(line.starts_with(&format!("curl -fsSkO '{url}/install.sh' && ")), "{line}");
        assert!(line.ends_with(&format!("--from '{url}' --invitation-file -")), "{line}");
    }
}
