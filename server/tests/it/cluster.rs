//! Cluster enrolment, mutual TLS, certificate renewal and revocation.

mod authority;
mod autoscaling;
mod enforcement;
mod handshake_flood;
mod pasted_input;
mod resigning;
mod secrets;
mod signature_policy;
mod signatures;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, SystemTime};

use grapevine_base::log_lines::Line;
use grapevine_net::pki::open_invitations::Terms;
use grapevine_net::pki::{self, admin};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::{Process, grapevine};
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::wait::TIMEOUT;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, GeneralSubtree, IsCa, Issuer, KeyPair,
    NameConstraints, PKCS_ED25519,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use shared::ids::{FileId, Version};
use shared::wire::enrolment::{Admission, Role, Status};
use shared::wire::frame;
use shared::wire::labels::Labels;
use shared::wire::peer::{MAJOR, PeerMessage, Purpose};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::content::random_bytes;
use crate::support::peer_client::hello;

const CLUSTER: &str = "home";
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// A file name and content that must not appear on the wire.
const SECRETS: [&str; 2] = ["confidential-plans.txt", "The recipe is two parts of everything."];

/// Runs `grapevine cluster` and returns its exit code and combined output.
pub(crate) fn run(args: &[&str]) -> (i32, String) {
    let done = Command::new(env!("CARGO_BIN_EXE_grapevine")).arg("cluster").args(args).output().unwrap();
    (done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

pub(crate) fn path(dir: &TempDir) -> &str {
    dir.path().to_str().unwrap()
}

/// Creates a cluster and starts a server that holds its CA key.
pub(crate) fn first_member() -> Fleet {
    let dir = tempfile::tempdir().unwrap();
    pki::init(dir.path(), &CLUSTER.parse().unwrap()).unwrap();
    admin::require_signatures(dir.path()).unwrap();
    Fleet::start(dir, false, 1, &[])
}

/// Enrols a new machine and returns its data directory.
pub(crate) async fn member(fleet: &Fleet, role: Role) -> TempDir {
    let (dir, target) =
        (tempfile::tempdir().unwrap(), SocketAddr::from((Ipv4Addr::LOCALHOST, fleet.origin_port().await)));
    let invitation =
        admin::invite(fleet.server.dir(), &target.into(), Terms::new(role, 1, HOUR), &Labels::default()).unwrap();
    pki::join(dir.path(), &invitation, None).await.unwrap();
    dir
}

#[tokio::test(flavor = "multi_thread")]
async fn invite_and_join_enrol_a_machine_that_replicates() {
    let (first, second, third) =
        (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    assert_eq!(run(&["init", CLUSTER, "--data-dir", path(&first)]).0, 0);
    let (code, output) = run(&["init", CLUSTER, "--data-dir", path(&first)]);
    assert!(code == 2 && output.contains("already belongs to the cluster home"), "{output}");
    let (code, output) = run(&["invite", "--data-dir", path(&second)]);
    assert!(code == 2 && output.contains("belongs to no cluster"), "{output}");

    let fleet = Fleet::start(first, false, 2, &[]);
    let file = fleet.upload("plan.txt", b"plan").await;
    let target = format!("127.0.0.1:{}", fleet.origin_port().await);
    let (code, command) = run(&["invite", "--address", &target, "--data-dir", path_of(fleet.server.dir())]);
    assert_eq!(code, 0, "{command}");
    let args: Vec<&str> = command.lines().next().unwrap().split_whitespace().collect();
    let ["grapevine", "cluster", "join", invitation] = args[..] else { panic!("{command}") };
    let (code, output) = run(&["join", invitation, "--data-dir", path(&second)]);
    assert_eq!(code, 0, "{output}");
    let (code, output) = run(&["join", invitation, "--data-dir", path(&third)]);
    assert!(code == 1 && output.contains("no such invitation"), "{output}");
    assert!(!fleet.server.process().wait_for_log("refused to enrol machine").contains(invitation));

    let (code, output) = run(&["status", "--json", "--data-dir", path(&second)]);
    assert!(code == 0 && output.contains(r#""cluster":"home""#) && output.contains(r#""invites":false"#), "{output}");
    let [port] = free_ports();
    let peer = Process::start(&["peer", "--port", &port.to_string(), "--data-dir", path(&second)]);
    peer.wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(1)));
    drop(peer);
    let (code, _, output) = grapevine(&["serve", "--port", "0", "--data-dir", path(&second)]);
    assert!(code == 2 && output.contains("requires the role api, but this machine has the role peer"), "{output}");
    assert_eq!(run(&["leave", "--data-dir", path(&second)]).0, 0);
    assert!(run(&["status", "--data-dir", path(&second)]).1.contains("belongs to no cluster"));
    let (code, output) = run(&["leave", "--data-dir", path_of(fleet.server.dir())]);
    assert!(code == 2 && output.contains("in use"), "{output}");
}

fn path_of(dir: &Path) -> &str {
    dir.to_str().unwrap()
}

/// Transfers a file between two peers through recording proxies, with the server stopped, and returns the secrets found
/// in the traffic.
async fn leaked_secrets(is_encrypted: bool) -> Vec<String> {
    let mut fleet = if is_encrypted { first_member() } else { Fleet::open(1, &[]) };
    // Random bytes keep compression from hiding the secret.
    let content = [SECRETS[1].as_bytes(), &random_bytes(1, 100_000)].concat();
    let file = fleet.upload(SECRETS[0], &content).await;
    let id: FileId = file.id.parse().unwrap();
    let mut contact = fleet.origin_port().await;
    let mut recorders = Vec::new();
    let mut peers = Vec::new();
    let mut dirs = Vec::new();
    for _ in 0..2 {
        dirs.push(if is_encrypted { member(&fleet, Role::Peer).await } else { tempfile::tempdir().unwrap() });
    }
    for dir in &dirs {
        let [port] = free_ports();
        let recorder = Proxy::recording(port);
        let port = port.to_string();
        let target = format!("127.0.0.1:{}", recorder.port);
        let joins = format!("127.0.0.1:{contact}");
        let peer = Process::start(&[
            "peer",
            "--port",
            &port,
            "--advertise",
            &target,
            "--peer",
            &joins,
            "--data-dir",
            path(dir),
        ]);
        peer.wait_for_log(Line::Holds(&id, Version(1)));
        if recorders.is_empty() {
            fleet.server.stop();
        }
        contact = recorder.port;
        recorders.push(recorder);
        peers.push(peer);
    }
    assert!(
        recorders[0].response_bytes() + recorders[0].request_bytes() > content.len() as u64,
        "the file bypassed the recording proxy"
    );
    let secrets = SECRETS.iter().map(ToString::to_string).chain([file.id]);
    secrets.filter(|secret| recorders.iter().any(|recorder| recorder.contains(secret))).collect()
}

/// A client certificate chain and key, for testing invalid credentials.
struct ClientIdentity {
    certificates: Vec<CertificateDer<'static>>,
    key: KeyPair,
}

fn named(name: &str) -> DistinguishedName {
    let mut whole = DistinguishedName::new();
    whole.push(DnType::CommonName, name);
    whole
}

fn key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ED25519).unwrap()
}

impl ClientIdentity {
    /// Builds a member's chain signed by `authority`. `change` edits the machine certificate before signing.
    fn issued_by(authority: &KeyPair, change: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut ca_params = CertificateParams::default();
        ca_params.distinguished_name = named(CLUSTER);
        let mut machine_params = CertificateParams::default();
        machine_params.distinguished_name = named("a machine");
        machine_params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        change(&mut machine_params);
        let own = CertificateParams::new(["peer.grapevine".to_owned()]).unwrap();
        let (machine, key) = (key(), key());
        let machines_certificate =
            machine_params.signed_by(&machine, &Issuer::from_params(&ca_params, authority)).unwrap();
        let own = own.signed_by(&key, &Issuer::from_params(&machine_params, &machine)).unwrap();
        Self { certificates: vec![own.der().clone(), machines_certificate.der().clone()], key }
    }
}

/// Connects from a new loopback address, because rejections are logged once per address.
async fn connect(server: SocketAddr) -> TcpStream {
    static LAST: AtomicU8 = AtomicU8::new(1);
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, LAST.fetch_add(1, Ordering::Relaxed) + 1], 0).into()).unwrap();
    socket.connect(server).await.unwrap()
}

/// Sends a bridge's `Hello` with the given credentials and returns the client's address.
async fn send_bridge_hello(
    server: SocketAddr,
    roots: &RootCertStore,
    version: &'static SupportedProtocolVersion,
    identity: Option<ClientIdentity>,
) -> SocketAddr {
    send_over_tls(server, roots, version, identity, &hello(MAJOR, CLUSTER)).await
}

/// Sends one message over TLS, waits for the peer to close the connection and returns the client's address.
async fn send_over_tls(
    server: SocketAddr,
    roots: &RootCertStore,
    version: &'static SupportedProtocolVersion,
    identity: Option<ClientIdentity>,
    message: &PeerMessage,
) -> SocketAddr {
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots.clone());
    let mut config = match identity {
        Some(ClientIdentity { certificates, key, .. }) => {
            let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
            config.with_client_auth_cert(certificates, key).unwrap()
        }
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"grapevine/2".to_vec()];
    let stream = connect(server).await;
    let addr = stream.local_addr().unwrap();
    let talked = async {
        let mut stream =
            TlsConnector::from(Arc::new(config)).connect("peer.grapevine".try_into().unwrap(), stream).await?;
        stream.write_all(&frame::encode(message).unwrap()).await?;
        stream.read_to_end(&mut Vec::new()).await
    };
    let ended: io::Result<usize> = timeout(TIMEOUT, talked).await.expect("the peer did not close the connection");
    drop(ended);
    addr
}

#[tokio::test(flavor = "multi_thread")]
async fn non_members_are_rejected_with_a_reason() {
    let fleet = first_member();
    let target = SocketAddr::from((Ipv4Addr::LOCALHOST, fleet.origin_port().await));
    let refused = |addr: SocketAddr, reason: &str| {
        let line = fleet.server.process().wait_for_log(format!("refused {addr}"));
        assert!(line.contains(reason), "{reason:?} isn't in {line:?}");
    };
    let plain_hello = frame::encode(&hello(MAJOR, CLUSTER)).unwrap();
    let garbage = vec![22; 70_000];
    let line = br#"{"type": "hello", "from": "127.0.0.1:9", "ts": 1}"#;
    for (bytes, reason) in [
        (&plain_hello[..], "does not use TLS"),
        (&line[..], "does not use TLS"),
        (b"GET / HTTP/1.1\r\n\r\n", "does not use TLS"),
        (&[22, 3, 1, 0, 200], "closed the connection"),
        (&garbage, "does not use TLS"),
    ] {
        let mut stream = connect(target).await;
        let addr = stream.local_addr().unwrap();
        // The peer may close the connection before the write completes.
        drop(stream.write_all(bytes).await);
        drop(stream.shutdown().await);
        refused(addr, reason);
    }

    let kept = std::fs::read(fleet.server.dir().join("cluster/member.json")).unwrap();
    let Admission { authority, .. } = serde_json::from_slice(&kept).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
    let ours = std::fs::read_to_string(fleet.server.dir().join("cluster/authority.key")).unwrap();
    let ours = KeyPair::from_pem(&ours).unwrap();
    let now = SystemTime::now();
    let bridges_only = |params: &mut CertificateParams| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("bridge.grapevine".to_owned())];
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    };
    for (identity, reason) in [
        (None, "presented no certificate"),
        (Some(ClientIdentity::issued_by(&key(), |_| {})), "different clusters"),
        (Some(ClientIdentity::issued_by(&ours, |params| params.not_after = (now - DAY).into())), "has expired"),
        (
            Some(ClientIdentity::issued_by(&ours, |params| params.not_before = (now + 2 * DAY).into())),
            "is not valid yet",
        ),
        (Some(ClientIdentity::issued_by(&ours, bridges_only)), "does not permit this use"),
        // A peer certificate used to connect as a bridge.
        (Some(ClientIdentity::issued_by(&ours, |_| {})), "does not permit this role"),
    ] {
        refused(send_bridge_hello(target, &roots, &TLS13, identity).await, reason);
    }
    let mut as_peer = hello(MAJOR, CLUSTER);
    if let PeerMessage::Hello(hello) = &mut as_peer {
        (hello.listen, hello.purpose) = (Some(target), Purpose::Join);
    }
    let right = Some(ClientIdentity::issued_by(&ours, |_| {}));
    refused(send_over_tls(target, &roots, &TLS13, right, &as_peer).await, "does not match the claimed peer ID");
    refused(
        send_bridge_hello(target, &roots, &TLS12, Some(ClientIdentity::issued_by(&ours, |_| {}))).await,
        "incompatible TLS version",
    );

    let file = fleet.upload("plan.txt", b"plan").await;
    let dir = member(&fleet, Role::Peer).await;
    let [port] = free_ports();
    let peer = Process::start(&["peer", "--port", &port.to_string(), "--data-dir", path(&dir)]);
    peer.wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_certificate_is_renewed_only_for_its_key_holder() {
    let fleet = first_member();
    let dir = member(&fleet, Role::Peer).await;
    let path = dir.path().join("cluster/member.json");
    let read = || serde_json::from_slice::<Admission>(&std::fs::read(&path).unwrap()).unwrap();
    let fresh = read();
    assert!(!pki::renewal::is_needed(dir.path()).unwrap(), "a new certificate needs no renewal");
    let old = Admission { until_ms: 0, ..fresh.clone() };
    std::fs::write(&path, serde_json::to_vec(&old).unwrap()).unwrap();
    let [port] = free_ports();
    let peer = Process::start(&["peer", "--port", &port.to_string(), "--data-dir", self::path(&dir)]);
    peer.wait_for_log("renewed this machine's certificate");
    peer.wait_for_log("[P2P] connected ");
    let renewed = read();
    assert!(renewed.until_ms >= fresh.until_ms && renewed.peers == fresh.peers);

    // The certificate is public, so it is not enough without the private key.
    std::fs::write(&path, serde_json::to_vec(&old).unwrap()).unwrap();
    std::fs::remove_file(dir.path().join("identity.key")).unwrap();
    grapevine_base::identity::Key::of(dir.path(), false).unwrap();
    let refused = pki::renewal::renew(dir.path()).await.unwrap_err().to_string();
    assert!(refused.contains("not a known member; join with a new invitation"), "{refused}");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn traffic_between_members_is_encrypted() {
        assert_eq!(leaked_secrets(false).await.len(), 3, "the control run must expose all secrets");
        assert_eq!(leaked_secrets(true).await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn revoked_machine_is_disconnected_and_cannot_return() {
        let fleet = first_member();
        let dirs = [member(&fleet, Role::Peer).await, member(&fleet, Role::Peer).await];
        let ports: [u16; 2] = free_ports();
        let start = |target: usize| {
            let args = ["peer", "--port", &ports[target].to_string(), "--data-dir", path(&dirs[target])];
            Process::start(&args)
        };
        let status = run(&["status", "--json", "--data-dir", path(&dirs[1])]).1;
        let machine = serde_json::from_str::<Status>(&status).unwrap().machine;
        let (kept, revoked) = (start(0), start(1));
        kept.wait_for_log(Line::Connected(([127, 0, 0, 1], ports[1]).into()));
        let before = fleet.upload("before.txt", b"before").await;
        revoked.wait_for_log(Line::Holds(&before.id.parse().unwrap(), Version(1)));

        let dir = path_of(fleet.server.dir());
        let (code, output) = run(&["revoke", &machine.to_string()[..12], "--data-dir", dir]);
        assert_eq!(code, 0, "{output}");
        // The revocation spreads by gossip.
        kept.wait_for_log(format!("lost neighbour {}", machine.short()));
        let unknown = "ab".repeat(32);
        let (code, output) = run(&["revoke", &unknown, "--data-dir", dir]);
        assert!(code == 0 && output.contains("not in the local member registry"), "{output}");
        assert!(run(&["members", "--data-dir", dir]).1.contains(&format!("{}  peer  since", machine.short())));
        assert!(
            run(&["members", "--json", "--data-dir", dir])
                .1
                .contains(&format!("{{\"machine\":\"{machine}\",\"role\":\"peer\""))
        );
        let after = fleet.upload("after.txt", b"after").await;
        kept.wait_for_log(Line::Holds(&after.id.parse().unwrap(), Version(1)));

        // The revocation survives restarts of both peers.
        revoked.kill();
        kept.kill();
        let (revoked, _kept) = (start(1), start(0));
        fleet.server.process().wait_for_log("was revoked from the cluster");
        revoked.wait_for_log("this machine was revoked");
        assert_eq!(revoked.count(after.id), 0, "the revoked machine received a later update");
        let target = SocketAddr::from((Ipv4Addr::LOCALHOST, fleet.origin_port().await));
        let again =
            admin::invite(fleet.server.dir(), &target.into(), Terms::new(Role::Peer, 1, HOUR), &Labels::default())
                .unwrap();
        drop(revoked);
        let backup = dirs[0].path().join("backup");
        let recovery_key = pki::backup::save(fleet.server.dir(), &backup).unwrap();
        let refused = pki::backup::restore(dirs[1].path(), &backup, &recovery_key).unwrap_err().to_string();
        assert!(refused.contains("was revoked"), "{refused}");
        let key = dirs[1].path().join("identity.key");
        let old = std::fs::read(&key).unwrap();
        assert_eq!(run(&["leave", "--data-dir", path(&dirs[1])]).0, 0);
        grapevine_base::private_file::write(&key, &old).unwrap();
        let refused = pki::join(dirs[1].path(), &again, None).await.unwrap_err().to_string();
        assert!(refused.contains("needs a new key"), "{refused}");
        std::fs::remove_file(&key).unwrap();
        pki::join(dirs[1].path(), &again, None).await.unwrap();
    }
}
