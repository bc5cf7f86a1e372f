//! HTTPS certificates as operators save them, and the lifetime of the self-signed certificate.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use grapevine_base::pem;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::{Process, timers_divided_by};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;

use crate::support::unshare::unshare;

const GRAPEVINE: &str = env!("CARGO_BIN_EXE_grapevine");
const SERVE: &str = "serve --peers 0 --peer-port 0 --data-dir data";
const READY: &str = "open https://";

fn start(mut command: Command, dir: &Path, args: &str) -> Process {
    command.current_dir(dir);
    Process::start_via(command, &args.split_whitespace().collect::<Vec<_>>())
}

fn serve(dir: &Path, port: u16, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Process {
    fs::write(dir.join("cert"), certificate).unwrap();
    fs::write(dir.join("key"), key).unwrap();
    start(Command::new(GRAPEVINE), dir, &format!("{SERVE} --port {port} --tls-cert cert --tls-key key"))
}

fn client(dir: &Path, port: u16) -> Process {
    start(Command::new(GRAPEVINE), dir, &format!("machines --url https://localhost:{port} --ca-file cert"))
}

/// Returns a certificate and its key as PEM.
fn issue(expiry_year: i32) -> (String, String) {
    let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::new(["localhost".to_owned()]).unwrap());
    params.not_after = date_time_ymd(expiry_year, 1, 1);
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

#[test]
fn server_and_client_accept_pem_without_line_breaks() {
    let (dir, [port], (certificate, key)) = (tempfile::tempdir().unwrap(), free_ports(), issue(4000));
    let server = serve(dir.path(), port, format!("\u{feff}{certificate:?}"), key.replace('\n', " "));
    server.wait_for_log(READY);
    assert!(client(dir.path(), port).wait().success());
}

#[test]
fn unusable_files_are_refused_with_the_cause() {
    let (dir, (certificate, key)) = (tempfile::tempdir().unwrap(), issue(4000));
    let der = pem::certificate(certificate.as_bytes()).unwrap();
    for (certificate, key, cause) in [
        (key.as_bytes(), certificate.clone(), "swapped"),
        (der.as_ref(), key.clone(), "is DER"),
        (certificate.as_bytes(), issue(4000).1, "does not match the certificate"),
        (certificate.as_bytes(), key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "passphrase"),
        (certificate.as_bytes(), key[..150].replace('\n', " "), "copied in full"),
    ] {
        let server = serve(dir.path(), 0, certificate, key);
        let message = server.wait_for_log(cause);
        assert!(message.len() < 200, "the message may quote the file: {message}");
        assert_eq!(server.wait().code(), Some(2));
    }
}

#[test]
fn expired_certificate_is_reported_by_server_and_client() {
    let (dir, [port], (certificate, key)) = (tempfile::tempdir().unwrap(), free_ports(), issue(2020));
    let server = serve(dir.path(), port, certificate, key);
    server.wait_for_logs(&["expired at 2020-01-01", READY]);
    client(dir.path(), port).wait_for_log("has expired: it was valid until 2020-01-01");
}

#[test]
fn own_certificate_follows_addresses_and_one_without_a_ca_is_never_replaced_silently() {
    require(&["hostname", "ip"]);
    let dir = tempfile::tempdir().unwrap();
    let boot = |host: &str, address: &str, flags: &str, expected: &str| {
        let mut command = unshare(&["--uts", "--net"]);
        let script = format!("hostname {host} && ip link set lo up && ip address add {address} dev lo && exec \"$@\"");
        command.args(["sh", "-c", &script, "sh", GRAPEVINE]);
        let args = format!("{SERVE} --tls-self-signed --host 0.0.0.0 --allow-unauthenticated {flags}");
        start(command, dir.path(), &args).wait_for_logs(&[expected, READY]);
        fs::read(dir.path().join("data/tls.crt")).unwrap()
    };
    let assert_covers = |certificate: &[u8], names: [&str; 3]| {
        let der = pem::certificate(certificate).unwrap();
        for name in names {
            verify_server_name(&ParsedCertificate::try_from(&der).unwrap(), &name.try_into().unwrap()).unwrap();
        }
    };
    let first = boot("one", "192.0.2.1", "", "created the self-signed certificate");
    assert_covers(&first, ["one", "192.0.2.1", "localhost"]);
    let second = boot("two", "192.0.2.2", "", "renewed the certificate");
    assert_covers(&second, ["two", "192.0.2.2", "localhost"]);

    // A renewal that fails keeps the certificate.
    let file = |name: &str| dir.path().join("data").join(name);
    fs::create_dir(file("tls.crt.new")).unwrap();
    assert_eq!(boot("three", "192.0.2.3", "", "failed to renew the certificate"), second);
    fs::remove_dir(file("tls.crt.new")).unwrap();

    // Grapevine 0.4.0 ignores the CA.
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["localhost", "127.0.0.1", "::1"].map(str::to_owned)).unwrap();
    params.not_before = SystemTime::now().into();
    let pinned = params.self_signed(&key).unwrap().pem().into_bytes();
    fs::write(file("tls.crt"), &pinned).unwrap();
    fs::write(file("tls.key"), key.serialize_pem()).unwrap();
    assert_eq!(boot("two", "192.0.2.2", "", "does not cover 192.0.2.2, two"), pinned);
    assert_ne!(boot("two", "192.0.2.2", "--allowed-host files", "did not cover files. Clients must"), pinned);
    assert_eq!(fs::read(file("tls.crt.previous")).unwrap(), pinned);

    fs::write(file("tls.crt"), issue(2020).0).unwrap();
    boot("two", "192.0.2.2", "", "due for renewal. Clients must");
}

#[test]
fn own_certificate_covers_the_advertised_address() {
    let dir = tempfile::tempdir().unwrap();
    let [port] = free_ports();
    for address in ["127.0.0.77", "127.0.0.78"] {
        let flags = format!("--peer-port {port} --advertise {address}:{port} --tls-self-signed --data-dir data");
        let server = start(Command::new(GRAPEVINE), dir.path(), &format!("serve --peers 0 --port 0 {flags}"));
        server.wait_for_log(READY);
        let der = pem::certificate(&fs::read(dir.path().join("data/tls.crt")).unwrap()).unwrap();
        verify_server_name(&ParsedCertificate::try_from(&der).unwrap(), &address.try_into().unwrap()).unwrap();
        assert!(server.terminate().success());
    }
}

#[test]
fn running_server_renews_its_certificate_and_clients_keep_their_files() {
    require(&["curl"]);
    let dir = tempfile::tempdir().unwrap();
    let [port] = free_ports();
    let mut command = Command::new(GRAPEVINE);
    command.envs([timers_divided_by(7200)]);
    let server = start(command, dir.path(), &format!("{SERVE} --port {port} --tls-self-signed"));
    server.wait_for_log(READY);
    let copies = ["tls-ca.crt", "tls.crt"];
    for name in copies {
        fs::copy(dir.path().join("data").join(name), dir.path().join(name)).unwrap();
    }
    let ca = fs::read_to_string(dir.path().join("tls-ca.crt")).unwrap();
    fs::write(dir.path().join("old"), [issue(2020).0, ca.clone()].concat()).unwrap();
    fs::rename(dir.path().join("old"), dir.path().join("data/tls.crt")).unwrap();
    server.wait_for_log("renewed the certificate");
    for name in copies {
        let url = format!("https://127.0.0.1:{port}");
        for (program, args) in
            [("curl", ["-fsS", &url, "--cacert"].as_slice()), (GRAPEVINE, &["machines", "--url", &url, "--ca-file"])]
        {
            let output = Command::new(program).args(args).arg(dir.path().join(name)).output().unwrap();
            assert!(output.status.success(), "{program} with {name}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
    server.wait_for_log("loaded the new certificate");

    for command in ["backup saved --data-dir data", "restore saved --data-dir restored"] {
        let output = Command::new(GRAPEVINE).args(command.split(' ')).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    assert_eq!(fs::read_to_string(dir.path().join("restored/tls-ca.crt")).unwrap(), ca);
    let [original, restored] =
        ["data", "restored"].map(|name| fs::read(dir.path().join(name).join("tls-ca.key")).unwrap());
    assert_eq!(original, restored);
}
