//! TLS for RabbitMQ and HTTP: traffic is unreadable, and untrusted certificates are rejected.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::shutdown::Tasks;
use grapevine_client::client::Client;
use grapevine_client::endpoint::Endpoint;
use grapevine_client::watch::{self, Style};
use grapevine_net::tls::Trust;
use grapevine_pipeline::broker::amqp::Amqp;
use grapevine_pipeline::broker::{Broker as _, Message, Outcome, Publisher as _};
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::program;
use grapevine_testbed::process::{Process, grapevine};
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::rabbit::Rabbit;
use grapevine_testbed::wait::eventually;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use uuid::Uuid;

use crate::support::app::App;
use crate::support::receiver::{PATH, Receiver};

/// Hang timeout for one step, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Strings that must not appear on the wire.
const SECRETS: [&str; 6] = ["guest", "PLAIN", "AMQP", "confidential", "GET /ws", "POST /republish"];

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_broker_handshake_releases_its_connection() {
    let (authority, tasks) = (TestCa::new(), Tasks::default());
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let addr = silent.local_addr().unwrap();
    let after_tls = authority.start_tls_proxy(addr, &tasks).await;
    for (scheme, port) in [("amqp", addr.port()), ("amqps", addr.port()), ("amqps", after_tls)] {
        let broker = broker(&authority, scheme, port);
        let accepting = async {
            let (stream, _) = silent.accept().await.unwrap();
            stream.peek(&mut [0]).await.unwrap();
            stream
        };
        let mut stream = tokio::select! {
            connected = broker.publisher() => panic!("the handshake must hang: {connected:?}"),
            stream = accepting => stream,
        };
        let closed = timeout(TIMEOUT, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
        assert!(closed.is_ok(), "the {scheme} connection, and with it lapin's thread, was leaked");
    }
    tasks.shut_down(TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_tls_handshake_times_out() {
    let (listener, began) = (TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap(), Instant::now());
    let site: Endpoint = format!("https://localhost:{}", listener.local_addr().unwrap().port()).parse().unwrap();
    let reason = Client::new(&site, Some(&TestCa::new().trust()), None).unwrap().republish(None).await.unwrap_err();
    assert!(explain(&reason).contains("connection timed out after"), "{reason:?}");
    assert!(began.elapsed() < TIMEOUT, "took {:?} of virtual time", began.elapsed());
}

#[test]
fn invalid_tls_configuration_fails_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").display().to_string();
    let (empty, missing) = (dir.path().join("empty.pem"), "/nonexistent/ca.pem".to_owned());
    std::fs::write(&empty, "").unwrap();
    let empty = empty.display().to_string();
    for (args, reason) in [
        (vec!["serve", "--amqp-url", "https://localhost/", "--data-dir", &data], "--amqp-url"),
        (vec!["serve", "--amqp-url", "amqps://localhost/", "--ca-file", &missing, "--data-dir", &data], "ca.pem"),
        (vec!["bridge", "--peer", "localhost:1", "--amqp-url", "amqps://localhost/", "--ca-file", &empty], "empty.pem"),
        (vec!["bridge", "--peer", "localhost:1", "--amqp-url", "http://localhost/"], "--amqp-url"),
        (vec!["watch", "https://localhost:1", "--ca-file", &missing], "ca.pem"),
        (vec!["watch", "ftp://localhost"], "ftp"),
    ] {
        let (status, _, output) = grapevine(&args);
        assert_eq!(status, 2, "{args:?}: {output}");
        assert!(output.contains(reason), "{args:?}: {output}");
    }
    assert!(!Path::new(&data).exists(), "the data directory was created");
}

#[tokio::test(flavor = "multi_thread")]
async fn https_certificate_is_reloaded_without_restart() {
    let (first, second, dir, [port]) = (TestCa::new(), TestCa::new(), tempfile::tempdir().unwrap(), free_ports());
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
    let present = |authority: &TestCa| {
        std::fs::copy(authority.key(), &key).unwrap();
        std::fs::copy(authority.cert(), &cert).unwrap();
    };
    present(&first);
    let (data, port_arg) = (dir.path().join("data"), port.to_string());
    let args = ["serve", "--port", &port_arg, "--peers", "0", "--peer-port", "0", "--data-dir"];
    let files = [data.to_str().unwrap(), "--tls-cert", cert.to_str().unwrap(), "--tls-key", key.to_str().unwrap()];
    let server = Process::start(&[&args[..], &files].concat());
    server.wait_for_log(format!("open https://127.0.0.1:{port}/ui/"));
    let send_request = async |scheme: &str, authority: &TestCa| {
        let site: Endpoint = format!("{scheme}://localhost:{port}").parse().unwrap();
        timeout(TIMEOUT, Client::new(&site, Some(&authority.trust()), None).unwrap().republish(None))
            .await
            .expect("no response")
    };
    send_request("https", &first).await.unwrap();
    assert!(send_request("https", &second).await.is_err() && send_request("http", &first).await.is_err());
    present(&second);
    send_request("https", &second).await.unwrap();
}

fn url(scheme: &str, port: u16) -> String {
    format!("{scheme}://guest:guest@localhost:{port}/%2f")
}

fn broker(authority: &TestCa, scheme: &str, port: u16) -> Amqp {
    Amqp::new(&url(scheme, port), "secret").unwrap().with_trust(authority.trust())
}

async fn publish_secret(broker: &Amqp) {
    let mut publisher = broker.publisher().await.unwrap();
    let body = br#"{"event":"file.uploaded","file_id":"f","name":"confidential"}"#.to_vec();
    let message = Message { id: Uuid::new_v4(), routing_key: "file.uploaded".to_owned(), body };
    publisher.send(vec![message]).await.unwrap();
    let outcomes = timeout(TIMEOUT, publisher.settled()).await.expect("no publisher confirm").unwrap();
    assert!(matches!(&outcomes[..], [(_, Outcome::Taken)]), "{outcomes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn notifications_trust_the_system_and_the_ca_file() {
    let tasks = Tasks::default();
    let [system, private] = [TestCa::new(), TestCa::new()];
    let receiver = Receiver::start().await;
    let plain = reqwest::Url::parse(&receiver.url).unwrap().socket_addrs(|| None).unwrap()[0];
    let url = async |ca: &TestCa| format!("https://localhost:{}{PATH}", ca.start_tls_proxy(plain, &tasks).await);
    let [system_file, private_file] = [&system, &private].map(|ca| ca.dir.path().join("ca.pem").display().to_string());
    let flags = ["--ca-file", &private_file, "--notify", &url(&system).await, "--notify", &url(&private).await];
    let variables = vec![("SSL_CERT_FILE".to_owned(), system_file)];
    let fleet = grapevine_testbed::fleet::Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &flags, variables);
    assert_eq!(fleet.post("/notifications/test").await.text().await.unwrap(), "");
    assert_eq!(receiver.attempts().len(), 2);
}

/// A test CA and a `localhost` certificate signed by it.
struct TestCa {
    dir: TempDir,
}

impl TestCa {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &issuer).unwrap();
        for (name, pem) in [("ca.pem", issuer.pem()), ("cert.pem", certificate.pem()), ("key.pem", key.serialize_pem())]
        {
            std::fs::write(dir.path().join(name), pem).unwrap();
        }
        Self { dir }
    }

    fn cert(&self) -> PathBuf {
        self.dir.path().join("cert.pem")
    }

    fn key(&self) -> PathBuf {
        self.dir.path().join("key.pem")
    }

    fn trust(&self) -> Trust {
        Trust::new(Some(&self.dir.path().join("ca.pem"))).unwrap()
    }

    /// Starts a TLS-terminating proxy for `server` and returns its port.
    async fn start_tls_proxy(&self, server: SocketAddr, tasks: &Tasks) -> u16 {
        let certificates = CertificateDer::pem_file_iter(self.cert()).unwrap().map(Result::unwrap).collect();
        let key = PrivateKeyDer::from_pem_file(self.key()).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(certificates, key)
            .unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let token = tasks.token().clone();
        tasks.spawn(token.run_until_cancelled_owned(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let (mut client, mut server) =
                    (acceptor.accept(stream).await.unwrap(), TcpStream::connect(server).await.unwrap());
                // One connection at a time is enough here.
                drop(tokio::io::copy_bidirectional(&mut client, &mut server).await);
            }
        }));
        port
    }
}

/// A writer that captures output. Clones share the buffer.
#[derive(Clone, Default)]
pub(crate) struct CapturedOutput {
    bytes: Arc<Mutex<Vec<u8>>>,
}

impl CapturedOutput {
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes.lock().unwrap()).into_owned()
    }
}

impl Write for CapturedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn amqps_traffic_is_encrypted() {
        let (ours, theirs) = (TestCa::new(), TestCa::new());
        let rabbit = Rabbit::start_encrypted(&ours.cert(), &ours.key()).await;
        let recorder = Proxy::recording(rabbit.encrypted_port());
        let broker = |authority: &TestCa, port| broker(authority, "amqps", port);
        publish_secret(&broker(&ours, recorder.port)).await;
        assert!(recorder.contains("localhost"), "the proxy recorded no handshake");
        for secret in SECRETS {
            assert!(!recorder.contains(secret), "{secret} was sent in plaintext");
        }

        let stranger = broker(&theirs, recorder.port).publisher().await.unwrap_err();
        let reason = explain(&stranger);
        assert!(reason.contains("TLS handshake with localhost failed: ") && reason.contains("--ca-file"), "{reason}");
        let nobody = Amqp::new(&url("amqps", recorder.port), "secret").unwrap().publisher().await.unwrap_err();
        assert!(explain(&nobody).contains("requires trusted CA certificates"), "{nobody}");
        let in_the_clear = Proxy::recording(rabbit.port());
        let plain = explain(&broker(&ours, in_the_clear.port).publisher().await.unwrap_err());
        assert!(plain.contains("TLS handshake with localhost failed: "), "{plain}");
        assert!(!in_the_clear.contains("guest"), "the client fell back to plaintext");
        publish_secret(&Amqp::new(&url("amqp", in_the_clear.port), "secret").unwrap()).await;
        assert!(
            SECRETS[..4].iter().all(|secret| in_the_clear.contains(secret)),
            "the control run must expose the secrets"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn https_traffic_is_encrypted() {
        let (app, authority, tasks) = (App::start().await, TestCa::new(), Tasks::default());
        let front = authority.start_tls_proxy(app.address, &tasks).await;
        let recorder = Proxy::recording(front);
        let url = format!("https://localhost:{}", recorder.port);
        let printed = CapturedOutput::default();
        let client = |url: String| Client::new(&url.parse().unwrap(), Some(&authority.trust()), None).unwrap();
        let watcher = client(url);
        let (mut out, token) = (printed.clone(), tasks.token().clone());
        tasks.spawn(async move { watch::follow(&watcher, Style::Text, &mut out, &token).await });
        eventually("the overview is printed", async || printed.text().contains("0 local peers running")).await;
        let again = Proxy::recording(authority.start_tls_proxy(app.address, &tasks).await);
        let url = format!("https://localhost:{}", again.port);
        assert_eq!(client(url).republish(None).await.unwrap().versions, 0);
        for recorder in [recorder, again] {
            assert!(recorder.contains("localhost"), "the proxy recorded no handshake");
            assert!(SECRETS.iter().all(|secret| !recorder.contains(secret)));
        }
        tasks.shut_down(TIMEOUT).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn self_signed_certificate_is_persistent_and_can_be_trusted() {
        let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
        let (port_arg, data) = (port.to_string(), dir.path().to_str().unwrap());
        let args =
            ["serve", "--tls-self-signed", "--port", &port_arg, "--peers", "0", "--peer-port", "0", "--data-dir", data];
        let mut made = None;
        for _ in 0..2 {
            let server = Process::start(&args);
            server.wait_for_log(format!("open https://127.0.0.1:{port}/ui/"));
            let certificate = dir.path().join("tls.crt");
            let curl = |more: &[&str]| {
                let url = format!("https://localhost:{port}/health");
                std::process::Command::new(program("curl"))
                    .args(["-sS", "--max-time", "30"])
                    .args(more)
                    .arg(url)
                    .output()
                    .unwrap()
            };
            let trusted = curl(&["--cacert", certificate.to_str().unwrap()]);
            assert!(trusted.status.success(), "{}", String::from_utf8_lossy(&trusted.stderr));
            assert!(!curl(&[]).status.success(), "curl accepted the certificate without --cacert");
            let now = std::fs::read(certificate).unwrap();
            assert_eq!(*made.get_or_insert_with(|| now.clone()), now);
            assert!(server.terminate().success());
        }
    }
}
