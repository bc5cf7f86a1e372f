//! Checks that the variables which the last release reads without a flag still take effect.

use std::io::Read as _;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use grapevine_base::log_lines::READY;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::postgres::{PASSWORD, Postgres};
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::TIMEOUT;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::installation::logged_address;
use super::snapshot::Snapshot;

const GRAPEVINE: &str = env!("CARGO_BIN_EXE_grapevine");
/// Makes any command log a warning.
const INVALID_FILTER: &str = "server=loud";

/// Runs a shell command without the caller's variables, and returns both of its outputs.
fn shell(command: &str, variables: &[(&str, &str)]) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).env_clear().env("BINARY", GRAPEVINE).envs(variables.iter().copied());
    let output = shell.stdin(Stdio::null()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn rust_log_is_read() -> bool {
    shell(r#""$BINARY" completions bash"#, &[("RUST_LOG", INVALID_FILTER)]).contains(INVALID_FILTER)
}

fn no_color_is_read() -> bool {
    // `script` provides a terminal.
    let on_terminal = r#"script -qec '"$BINARY" completions bash >/dev/null' /dev/null"#;
    let is_coloured = |value| shell(on_terminal, &[("RUST_LOG", INVALID_FILTER), ("NO_COLOR", value)]).contains('\x1b');
    is_coloured("") && !is_coloured("1")
}

fn tmpdir_is_read() -> bool {
    let push = r#""$BINARY" push - --name a --user alice --url http://127.0.0.1:1"#;
    shell(push, &[("TMPDIR", "/absent-directory")]).contains("/absent-directory")
}

fn notify_socket_is_read() -> bool {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let _peer =
        Process::start_with(&["peer", "--port", "0"], &[("NOTIFY_SOCKET".to_owned(), path.display().to_string())]);
    let mut message = [0; 64];
    socket.recv(&mut message).is_ok() && message.starts_with(b"READY=1")
}

fn ssl_cert_file_is_read() -> bool {
    let dir = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = dir.path().join("cert.pem");
    std::fs::write(&certificate, certified.cert.pem()).unwrap();
    std::fs::write(dir.path().join("key.pem"), certified.signing_key.serialize_pem()).unwrap();
    let mut serve = Command::new(GRAPEVINE);
    serve.current_dir(&dir).args("serve --port 0 --peer-port 0 --peers 0 --disk-reserve-bytes 0".split(' '));
    let server = Process::start_via(serve, &["--tls-cert", "cert.pem", "--tls-key", "key.pem"]);
    let list = format!(r#""$BINARY" ls --json --user alice --url https://{}"#, logged_address(&server, READY));
    shell(&list, &[("SSL_CERT_FILE", certificate.to_str().unwrap())]).trim() == "[]"
}

/// Returns whether a client that cannot reach its server tries the proxy in `variable`. Both ports are closed.
fn tries_proxy(variable: &str, others: &[(&str, &str)]) -> bool {
    let [server, proxy] = free_ports().map(|port| format!("127.0.0.1:{port}"));
    let list = format!(r#""$BINARY" ls --user alice --retry-for 0 --url https://{server}"#);
    let message = shell(&list, &[&[(variable, &*format!("http://{proxy}"))], others].concat());
    assert!(message.contains(&server), "{message}");
    message.contains(&proxy)
}

/// Returns the error of a server whose database URL ends in `query`. The other variables of libpq name valid files.
fn database_error(query: &str, variable: &str, value: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(dir.path().join("cert.pem"), certified.cert.pem()).unwrap();
    std::fs::write(dir.path().join("key.pem"), certified.signing_key.serialize_pem()).unwrap();
    let [closed] = free_ports();
    let storage = format!("--database-url 'postgres://127.0.0.1:{closed}/db{query}' --blob-url s3://bucket/prefix");
    let serve = format!(r#"cd "$DIR" && "$BINARY" serve --port 0 --peer-port 0 {storage}"#);
    let variables = [
        ("DIR", dir.path().to_str().unwrap()),
        ("AWS_ACCESS_KEY_ID", "key-id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL", &format!("http://127.0.0.1:{closed}")),
        ("PGSSLROOTCERT", "cert.pem"),
        ("PGSSLCERT", "cert.pem"),
        ("PGSSLKEY", "key.pem"),
        (variable, value),
    ];
    shell(&serve, &variables)
}

/// Returns what a server with an empty database URL sends to a stand-in, whose address is in `PGHOST` and `PGPORT`.
fn startup_message(overrides: &[(&str, &str)]) -> String {
    let database = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = database.local_addr().unwrap().port();
    let [closed] = free_ports();
    let dir = tempfile::tempdir().unwrap();

    let mut serve = Command::new(GRAPEVINE);
    serve.current_dir(&dir).env_clear().env("PGHOST", "127.0.0.1").env("PGPORT", port.to_string());
    serve.envs(["PGDATABASE", "PGOPTIONS", "PGUSER"].map(|variable| (variable, format!("from-{variable}"))));
    serve.envs([("AWS_ACCESS_KEY_ID", "key-id"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    serve.env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{closed}"));
    serve.envs(overrides.iter().copied()).args(["serve", "--port=0", "--peer-port=0"]);
    let _server = Process::start_via(serve, &["--database-url=postgres://", "--blob-url=s3://bucket/prefix"]);

    let (sender, received) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let mut message = [0; 1024];
        let length = database.accept().unwrap().0.read(&mut message).unwrap();
        drop(sender.send(String::from_utf8_lossy(&message[..length]).into_owned()));
    });
    received.recv_timeout(TIMEOUT).unwrap_or_default()
}

#[test]
fn process_variables_take_effect() {
    for variable in Snapshot::of("variables.txt").items("process") {
        let is_read = match variable {
            "HTTPS_PROXY" | "https_proxy" => tries_proxy(variable, &[]),
            "NO_PROXY" | "no_proxy" => !tries_proxy("HTTPS_PROXY", &[(variable, "127.0.0.1")]),
            "PGDATABASE" | "PGOPTIONS" | "PGUSER" => startup_message(&[]).contains(&format!("from-{variable}")),
            "PGHOST" | "PGPORT" => !startup_message(&[]).is_empty(),
            "PGHOSTADDR" => !startup_message(&[("PGHOST", "127.0.0.2"), (variable, "127.0.0.1")]).is_empty(),
            "PGSSLCERT" | "PGSSLKEY" | "PGSSLROOTCERT" => {
                database_error("?sslmode=require", variable, "absent.pem").contains("absent.pem")
            }
            "PGPASSFILE" => database_error("", variable, "absent.pgpass").contains("absent.pgpass"),
            "PGCHANNELBINDING" => database_error("", variable, "require").contains(variable),
            "PGSSLMODE" => database_error("", variable, "invalid").contains(variable),
            "NOTIFY_SOCKET" => notify_socket_is_read(),
            "NO_COLOR" => no_color_is_read(),
            "RUST_LOG" => rust_log_is_read(),
            "SSL_CERT_FILE" => ssl_cert_file_is_read(),
            "TMPDIR" => tmpdir_is_read(),
            _ => panic!("no check for {variable}"),
        };
        assert!(is_read, "{variable} has no effect");
    }
}

/// Starts a server with the variables `names`, and returns the head of its first request to a stand-in, which is both
/// its S3 store and its proxy.
async fn first_storage_request(names: &[&str]) -> String {
    let store = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", store.local_addr().unwrap());
    let database = Postgres::shared().create_database().url().replace(&format!(":{PASSWORD}"), "");
    let variables = names.iter().map(|&variable| {
        let value = match variable {
            "AWS_ACCESS_KEY_ID" => "key-id",
            "AWS_ENDPOINT_URL" | "AWS_PROXY_URL" => &endpoint,
            "AWS_PROXY_EXCLUDES" => "127.0.0.1",
            "AWS_REGION" => "some-region",
            "AWS_SECRET_ACCESS_KEY" => "secret",
            "AWS_SESSION_TOKEN" => "session",
            "GRAPEVINE_DATABASE_URL" => &database,
            "PGPASSWORD" => PASSWORD,
            _ => panic!("no check for {variable}"),
        };
        (variable, value)
    });
    let dir = tempfile::tempdir().unwrap();
    let mut serve = Command::new(GRAPEVINE);
    serve.current_dir(&dir).env_clear().envs(variables);
    let _server = Process::start_via(serve, &["serve", "--port=0", "--peer-port=0", "--blob-url=s3://bucket/prefix"]);

    let read_head = async {
        let mut lines = BufReader::new(store.accept().await.unwrap().0).lines();
        let mut head = Vec::new();
        while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
            head.push(line);
        }
        head.join("\n")
    };
    tokio::time::timeout(TIMEOUT, read_head).await.unwrap()
}

/// The test of the database dump shows that a real store accepts the signature.
#[tokio::test]
async fn storage_variables_take_effect() {
    let snapshot = Snapshot::of("variables.txt");
    let mut names = snapshot.items("storage");
    let head = first_storage_request(&names).await;
    for expected in [" /bucket", "Credential=key-id/", "/some-region/s3/", "x-amz-security-token: session"] {
        assert!(head.contains(expected), "{expected} is missing from {head}");
    }

    // A request to a proxy names the whole URL.
    names.retain(|name| *name != "AWS_PROXY_EXCLUDES");
    let head = first_storage_request(&names).await;
    assert!(head.lines().next().unwrap().contains(" http://127.0.0.1:"), "{head}");
}
