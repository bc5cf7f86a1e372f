//! `health` and `ready` as URLs of an application that has its production settings.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::applications::{output, wait_for_output};

const TOKEN: &str = "token-of-the-health-check";

/// Answers one request. Its path selects what the application requires, or how the body goes wrong.
fn respond(mut stream: impl Read + Write) -> io::Result<()> {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else { return Ok(()) };
    let has = |header: &str| head.iter().any(|line| line.eq_ignore_ascii_case(header));
    let status = match path {
        "/host" if !has("Host: shop.example") => "400 Bad Request",
        "/token" if !has(&format!("Authorization: {TOKEN}")) => "401 Unauthorized",
        "/secure" if !has("X-Forwarded-Proto: https") => "301 Moved Permanently\r\nLocation: /",
        _ => "200 OK",
    };
    let length: u64 = match path {
        "/broken" | "/stalled" => 100,
        "/endless" => 1 << 50,
        _ => 2,
    };
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\nok")?;
    stream.flush()?;
    match path {
        "/broken" => Ok(()),
        "/endless" => io::copy(&mut io::repeat(0), &mut stream).map(drop),
        _ => io::copy(&mut stream, &mut io::sink()).map(drop),
    }
}

/// Serves until the test's process ends.
fn serve(handler: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let handler = handler.clone();
            thread::spawn(move || handler(stream));
        }
    });
    address
}

/// Serves HTTPS with a certificate that is its own authority, as `openssl req -x509` makes it.
fn serve_self_signed() -> SocketAddr {
    serve_if_named(|_name| true)
}

/// Closes the connection unless it `accepts` the name in the TLS handshake.
fn serve_if_named(accepts: fn(Option<&str>) -> bool) -> SocketAddr {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["shop.example".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    let mut config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
        .unwrap();
    // It offers HTTP/2, as proxies do, and understands only a client that declines.
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let config = Arc::new(config);
    serve(move |mut stream| {
        let mut connection = ServerConnection::new(Arc::clone(&config)).unwrap();
        connection.complete_io(&mut stream)?;
        if accepts(connection.server_name()) { respond(StreamOwned::new(connection, stream)) } else { Ok(()) }
    })
}

/// Publishes each name, and starts a machine that deploys it with the given keys. Their timeouts run side by side.
async fn deploy(fleet: &Fleet, workspace: &Workspace, timeout: &str, names: &[(&str, String)]) -> Node {
    workspace.write("code/page", "one");
    let mut tables = Vec::new();
    for (name, keys) in names {
        workspace.run(&format!("push code --name {name}"));
        let deployment = Deployment::new(&format!("alice/{name}"), workspace.path(name));
        tables.push(deployment.with("timeout", timeout).table() + keys.as_str());
    }
    workspace.write("peer.toml", tables.join("\n"));
    fleet.new_machine("web-1").config(&workspace.path("peer.toml")).start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn table_sends_its_headers_and_can_accept_a_self_signed_certificate() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let plain = serve(respond);
    let port = serve_if_named(|name| name == Some("shop.example")).port();
    let https = |host| format!("url = 'https://{host}/host', headers = {{ Host = 'shop.example' }}, verify = false");
    let checks = [
        ("host", format!("url = 'http://{plain}/host', headers = {{ Host = 'shop.example' }}")),
        ("token", format!("url = 'http://{plain}/token', headers = {{ Authorization = '{TOKEN}' }}")),
        ("secure", format!("url = 'http://{plain}/secure', headers = {{ X-Forwarded-Proto = 'https' }}")),
        ("named", https(format!("127.0.0.1:{port}"))),
        ("resolved", https(format!("localhost:{port}"))),
    ];
    let names = checks.map(|(name, check)| (name, format!("health = {{ {check} }}\nready = {{ {check} }}")));
    let _machine = deploy(&fleet, &workspace, "1m", &names).await;
    workspace.run("status --wait 1m");
    for (name, _) in names {
        assert_eq!(workspace.read(&format!("{name}/page")), "one");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn failure_names_the_key_to_set_but_no_header_value() {
        let mut fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let plain = serve(respond);
        let tls = serve_self_signed();
        let health = |url: &str| format!("health = {{ url = '{url}', headers = {{ X-Api-Key = '{TOKEN}' }} }}");
        let cases = [
            ("host", format!("http://{plain}/host"), "400 Bad Request", "headers"),
            ("token", format!("http://{plain}/token"), "401 Unauthorized", "headers"),
            ("secure", format!("http://{plain}/secure"), "301 Moved Permanently", "headers"),
            ("tls", format!("https://{tls}/"), "certificate", "verify = false"),
        ];
        let names: Vec<_> = cases.iter().map(|(name, url, ..)| (*name, health(url))).collect();
        let mut machine = deploy(&fleet, &workspace, SHORT_TIMEOUT, &names).await;
        let mut outputs = Vec::new();
        for (name, _, cause, remedy) in cases {
            let report = wait_for_output(&workspace, &format!("status {name}"), cause).await;
            assert!(report.contains(remedy), "{report}");
            outputs.push(report);
        }

        outputs.extend(["status --json", "machines --json"].map(|args| output(&workspace, args)));
        outputs.extend(machine.stop());
        outputs.extend(fleet.server.stop());
        assert_eq!(outputs.iter().find(|text| text.contains(TOKEN)), None);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn default_site_of_a_proxy_does_not_answer_for_a_broken_one() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let proxy = serve_if_named(|name| name.is_none());
        let health =
            format!("health = {{ url = 'https://{proxy}/', headers = {{ Host = 'shop.example' }}, verify = false }}");
        let _machine = deploy(&fleet, &workspace, SHORT_TIMEOUT, &[("shop", health)]).await;
        wait_for_output(&workspace, "status shop", "failed to reach").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn body_that_breaks_off_or_stalls_fails_but_an_endless_one_passes() {
        let fleet = Fleet::cluster(0, &[]);
        let workspace = Workspace::new(&fleet);
        let address = serve(respond);
        let names = ["broken", "stalled", "endless"].map(|name| (name, format!("health = 'http://{address}/{name}'")));
        let _machine = deploy(&fleet, &workspace, SHORT_TIMEOUT, &names).await;
        wait_for_output(&workspace, "status broken", "/broken broke off").await;
        wait_for_output(&workspace, "status stalled", "/stalled did not finish its response").await;
        wait_for_output(&workspace, "status endless", "1 of 1 machine done").await;
    }
}
