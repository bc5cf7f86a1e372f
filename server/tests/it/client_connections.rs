//! How the client commands reach a server: its URL, a password in it, and forward proxies.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::wait::TIMEOUT;
use rustix::net::sockopt::tcp_user_timeout;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

/// `ci:p/w` in Base64.
const CREDENTIALS: &str = "Basic Y2k6cC93";

/// A forward proxy that sends every connection to one loopback port, whatever the client asks for.
struct ForwardProxy {
    url: String,
    /// The head of each connection's first request.
    requests: Receiver<String>,
}

impl ForwardProxy {
    fn start(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://ci:p%2Fw@{}", listener.local_addr().unwrap());
        let (sender, requests) = mpsc::channel();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let sender = sender.clone();
                thread::spawn(move || -> io::Result<()> {
                    let mut reader = BufReader::new(&client);
                    let mut head = String::new();
                    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
                    drop(sender.send(head.clone()));
                    let server = TcpStream::connect(("127.0.0.1", target))?;
                    if head.starts_with("CONNECT ") {
                        (&client).write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
                    } else {
                        (&server).write_all(head.as_bytes())?;
                    }
                    thread::scope(|scope| {
                        scope.spawn(|| io::copy(&mut &server, &mut &client).and(client.shutdown(Shutdown::Both)));
                        io::copy(&mut reader, &mut &server).and(server.shutdown(Shutdown::Both))
                    })
                });
            }
        });
        Self { url, requests }
    }

    /// Asserts that a connection since the last call began with `start` and the proxy's password.
    #[track_caller]
    fn assert_used(&self, start: &str) {
        let requests: Vec<_> = self.requests.try_iter().collect();
        assert!(requests.iter().any(|head| head.starts_with(start) && head.contains(CREDENTIALS)), "{requests:?}");
    }
}

/// Starts an HTTPS server, and returns the flag that trusts it.
fn https_server() -> (Fleet, String) {
    let fleet = Fleet::open(0, &["--tls-self-signed"]);
    let trust = format!("--ca-file {}", fleet.server.dir().join("tls.crt").display());
    (fleet, trust)
}

#[track_caller]
fn expect(status: i32, command: &mut Command) -> Outcome {
    let outcome = Outcome::from(command.output().unwrap());
    assert_eq!(outcome.status, Some(status), "{command:?}: {outcome:#?}");
    outcome
}

fn assert_watch_connects(command: &mut Command) {
    let mut watch = command.spawn().unwrap();
    let line = BufReader::new(watch.stdout.take().unwrap()).lines().next();
    watch.kill().unwrap();
    let outcome = Outcome::from(watch.wait_with_output().unwrap());
    assert!(line.is_some_and(|line| line.unwrap().contains("snapshot")), "{outcome:?}");
}

#[test]
fn mistyped_urls_are_refused_before_connecting() {
    let workspace = Workspace::offline();
    // Were a URL accepted, the request would go to this proxy, which leads nowhere.
    let [closed] = free_ports();
    let proxy = ForwardProxy::start(closed);
    for command in ["ls --url", "status --url", "watch", "republish --url", "trace a"] {
        for url in ["http://127.0.0.1:80000", "127.0.0.1:8O00", "https://127.0.0.1:"] {
            workspace.refuses(&format!("{command} {url} --proxy {}", proxy.url), "the port must be a number");
        }
    }
    assert_eq!(proxy.requests.try_iter().count(), 0);
    for flags in
        [format!("--url ci:hunter2@127.0.0.1:0 --proxy {}", proxy.url), "--proxy ci:hunter2@127.0.0.1:0".into()]
    {
        let Outcome { stderr, .. } = workspace.expect(2, &format!("ls {flags}"));
        assert!(stderr.contains("the port must be a number") && !stderr.contains("hunter2"), "{stderr}");
    }
    workspace.refuses(&format!("ls --proxy socks5://127.0.0.1:{closed}"), "expected http://HOST:PORT");
}

#[test]
fn wrong_scheme_or_certificate_name_fails_at_once_with_the_remedy() {
    let (fleet, trust) = https_server();
    let workspace = Workspace::new(&fleet);
    let proxy = ForwardProxy::start(fleet.port);
    workspace.write("app", "content");
    for (flags, remedy) in [
        (format!("--url http://127.0.0.1:{}", fleet.port), "begin its URL with https://"),
        (format!("--url https://127.0.0.77:{} --proxy {} {trust}", fleet.port, proxy.url), "--allowed-host"),
    ] {
        for command in ["push app", "pull app copy", "ls", "status", "republish", "watch"] {
            let Outcome { stderr, .. } = workspace.expect(1, &format!("{command} {flags}"));
            assert!(stderr.contains(remedy) && !stderr.contains("retrying"), "{command}: {stderr}");
        }
    }
}

#[test]
fn password_in_the_url_is_sent_unless_a_token_needs_the_header() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let front = Proxy::recording(fleet.port);
    let url = format!("http://ci:p%2Fw@127.0.0.1:{}", front.port);
    workspace.run(&format!("ls --url {url}"));
    assert_eq!(front.count(CREDENTIALS), 3, "the grants, the files and the releases");
    assert_watch_connects(&mut workspace.command(&format!("watch {url} --json")));
    assert_eq!(front.count(CREDENTIALS), 4);
    workspace.refuses(&format!("ls --url {url} --token secret"), "both need the Authorization header");
    assert!(!expect(0, workspace.command("ls --help").env("GRAPEVINE_URL", url)).stdout.contains("p%2Fw"));
}

#[test]
fn proxy_flag_is_used_although_the_server_is_reachable() {
    let (encrypted, trust) = https_server();
    let plain = Fleet::open(0, &[]);
    for (fleet, scheme, request) in
        [(&encrypted, "https", "CONNECT 127.0.0.1:"), (&plain, "http", "GET http://127.0.0.1:")]
    {
        let workspace = Workspace::new(fleet);
        let proxy = ForwardProxy::start(fleet.port);
        let flags = format!("--url {scheme}://127.0.0.1:{} --proxy {} {trust}", fleet.port, proxy.url);
        workspace.write("app", "content");
        for command in ["push app", "pull app copy", "machines", "republish"] {
            expect(0, workspace.command(&format!("{command} {flags}")).env("NO_PROXY", "*"));
            proxy.assert_used(&request.replace("GET", if command == "republish" { "POST" } else { "GET" }));
        }
        assert_eq!(workspace.read("copy"), "content");
        assert_watch_connects(&mut workspace.command(&format!("watch --json {flags}")));
        proxy.assert_used(request);
    }
}

#[test]
fn only_an_https_url_uses_the_proxy_in_the_environment() {
    let (fleet, trust) = https_server();
    let workspace = Workspace::new(&fleet);
    let proxy = ForwardProxy::start(fleet.port);
    let [closed] = free_ports();
    let command = |args: &str, scheme: &str, port: u16| {
        let mut command = workspace.command(&format!("{args} --url {scheme}://127.0.0.1:{port} {trust}"));
        command.env("HTTPS_PROXY", &proxy.url).env("GRAPEVINE_RETRY_FOR", "0");
        command
    };
    let tunnel = format!("CONNECT 127.0.0.1:{} ", fleet.port);
    workspace.write("app", "content");
    expect(0, &mut command("push app", "https", fleet.port));
    proxy.assert_used(&tunnel);
    assert_watch_connects(&mut command("watch --json", "https", fleet.port));
    proxy.assert_used(&tunnel);

    for exempt in ["example.com, 127.0.0.0/8", "*"] {
        let pulled = expect(0, command("pull app -", "https", fleet.port).env("no_proxy", exempt));
        assert_eq!(pulled.stdout, "content");
    }
    // Without TLS, the proxy could read the token.
    expect(1, command("ls", "http", closed).env("HTTP_PROXY", &proxy.url).env("ALL_PROXY", &proxy.url));
    assert_eq!(proxy.requests.try_iter().count(), 0);

    for args in ["ls", "watch"] {
        let down = format!("ci:hunter2@127.0.0.1:{closed}");
        let Outcome { stderr, .. } = expect(1, command(args, "https", closed).env("HTTPS_PROXY", down));
        assert!(stderr.contains("through the proxy 127.0.0.1:") && !stderr.contains("hunter2"), "{stderr}");
    }
}

#[test]
fn socks_proxy_in_the_environment_is_used() {
    let (fleet, trust) = https_server();
    let workspace = Workspace::new(&fleet);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = workspace.command(&format!("ls --url https://127.0.0.1:{} {trust}", fleet.port));
    command.env("ALL_PROXY", format!("socks5://{}", listener.local_addr().unwrap())).env("GRAPEVINE_RETRY_FOR", "0");

    let (sender, greetings) = mpsc::channel();
    thread::spawn(move || {
        let mut version = [0];
        listener.accept().unwrap().0.read_exact(&mut version).unwrap();
        sender.send(version).unwrap();
    });
    assert!(expect(1, &mut command).stderr.contains("through the proxy"));
    assert_eq!(greetings.recv_timeout(TIMEOUT), Ok([5]));
}

/// The kernel would otherwise end a paused upload before the client's own stall limit.
#[test]
fn connections_have_no_tcp_user_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let workspace = Workspace::offline();
    let mut client = workspace.command(&format!("ls --url {}", silent.local_addr().unwrap())).spawn().unwrap();
    let _connection = silent.accept().unwrap();
    let process = pidfd_open(Pid::from_child(&client), PidfdFlags::empty()).unwrap();
    let files = (0..64).filter_map(|number| pidfd_getfd(&process, number, PidfdGetfdFlags::empty()).ok());
    let timeouts: Vec<_> = files.filter_map(|file| tcp_user_timeout(file).ok()).collect();
    client.kill().unwrap();
    client.wait().unwrap();
    assert_eq!(timeouts, [0]);
}
