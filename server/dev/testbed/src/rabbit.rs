//! A private RabbitMQ node on loopback, with its own epmd, data directory and cookie.
//!
//! Both processes run under a watchdog that kills them when the handle is dropped or the test process dies.

use std::fs::File;
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpStream};
use std::ops::Deref;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use grapevine_pipeline::broker::Broker as _;
use grapevine_pipeline::broker::amqp::{Amqp, DEFAULT_QUEUE};
use lapin::options::QueuePurgeOptions;
use lapin::{Connection, ConnectionProperties};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::ports::free_ports;
use crate::process_group::ProcessGroup;
use crate::wait::START_LIMIT;
use crate::{prerequisites, test_run};

/// Names a conda environment whose RabbitMQ to use instead of Debian's. Its `bin` must be in `PATH`, for Erlang.
const PREFIX_VARIABLE: &str = "TEST_RABBITMQ_PREFIX";
/// Erlang's schedulers otherwise spin while they are idle, which takes CPU time from other tests.
const SINGLE_SCHEDULER: &str = "+S 1:1 +SDcpu 1:1 +sbwt none +sbwtdcpu none +sbwtdio none";

/// Number of lines to show after a failure. Start-up alone logs 300.
const LOG_LINES: usize = 60;

/// A RabbitMQ node. Field order matters: the processes must stop before the directory is deleted.
#[derive(Debug)]
pub struct Rabbit {
    node: Option<ProcessGroup>,
    epmd: Option<ProcessGroup>,
    encrypted_port: u16,
    /// The ports for clients, for other nodes and of epmd.
    ports: [u16; 3],
    dir: PathBuf,
    /// `None` for the shared node.
    own_dir: Option<TempDir>,
}

impl Rabbit {
    /// Starts a node and waits until it accepts connections.
    pub async fn start() -> Self {
        let mut rabbit = Self::prepare().await;
        rabbit.restart().await;
        rabbit
    }

    /// Configures a node without starting it.
    pub async fn prepare() -> Self {
        let dir = tempfile::Builder::new().prefix("grapevine-rabbit").tempdir().unwrap();
        let [port, encrypted_port, distribution, names] = free_ports();
        let config = format!("listeners.tcp.1 = 127.0.0.1:{port}\ndisk_free_limit.absolute = 50MB\n");
        std::fs::write(dir.path().join("rabbitmq.conf"), config).unwrap();
        std::fs::write(dir.path().join("enabled_plugins"), "[].").unwrap();
        let ports = [port, distribution, names];
        let daemon = [&prerequisites::program("epmd"), "-port", &names.to_string(), "-address", "127.0.0.1"];
        let name_server = ProcessGroup::spawn(&daemon, &dir.path().join("epmd.log"), &environment(dir.path(), ports));
        wait_for("the name server", async || TcpStream::connect((Ipv4Addr::LOCALHOST, names)).is_ok()).await;
        Self {
            node: None,
            epmd: Some(name_server),
            encrypted_port,
            ports,
            dir: dir.path().to_owned(),
            own_dir: Some(dir),
        }
    }

    /// Starts a cluster of `N` nodes, each of which replicates every queue.
    pub async fn start_cluster<const N: usize>() -> [Self; N] {
        let mut nodes: Vec<Self> = Vec::new();
        for _ in 0..N {
            let mut node = Self::prepare().await;
            let cookie = node.dir.join(".erlang.cookie");
            std::fs::write(&cookie, nodes.first().unwrap_or(&node).name()).unwrap();
            std::fs::set_permissions(cookie, std::fs::Permissions::from_mode(0o600)).unwrap();
            if let Some(first) = nodes.first() {
                node.ports[2] = first.ports[2];
                node.configure(&format!("cluster_formation.classic_config.nodes.1 = {}\n", first.name()));
            }
            node.launch().await;
            // A queue is replicated only to the nodes that exist when it is declared.
            wait_for("RabbitMQ", async || TcpStream::connect((Ipv4Addr::LOCALHOST, node.port())).is_ok()).await;
            nodes.push(node);
        }
        for node in &nodes {
            node.wait_until_ready().await;
        }
        nodes.try_into().unwrap()
    }

    /// Cuts this node off from the other nodes, but not from its clients.
    pub async fn isolate(&self) {
        let script = "[begin erlang:set_cookie(N, cut), erlang:disconnect_node(N) end \
                      || N <- nodes(), lists:prefix(\"grapevine\", atom_to_list(N))].";
        self.ctl(&["eval", script]).await;
    }

    fn name(&self) -> String {
        format!("grapevine{}@localhost", self.port())
    }

    fn configure(&self, settings: &str) {
        let mut file = File::options().append(true).open(self.dir.join("rabbitmq.conf")).unwrap();
        file.write_all(settings.as_bytes()).unwrap();
    }

    /// Starts a node that also has a TLS listener with the given certificate.
    pub async fn start_encrypted(certificate: &Path, key: &Path) -> Self {
        let mut rabbit = Self::prepare().await;
        let config = format!(
            "listeners.ssl.1 = 127.0.0.1:{}\nssl_options.certfile = {}\nssl_options.keyfile = {}\n\
             ssl_options.verify = verify_none\nssl_options.fail_if_no_peer_cert = false\n",
            rabbit.encrypted_port,
            certificate.display(),
            key.display()
        );
        rabbit.configure(&config);
        rabbit.restart().await;
        rabbit
    }

    pub fn port(&self) -> u16 {
        self.ports[0]
    }

    pub fn encrypted_port(&self) -> u16 {
        self.encrypted_port
    }

    /// The value for `--amqp-url`.
    pub fn url(&self) -> String {
        format!("amqp://guest:guest@127.0.0.1:{}/%2f", self.port())
    }

    /// Whether `queue` would survive a crash. RabbitMQ 3.10 persists its quorum queue registry with a delay. If killed
    /// earlier, it recreates the queue empty and without a leader.
    fn has_registered(&self, queue: &str) -> bool {
        let node = self.name();
        let register = self.dir.join("mnesia").join(&node).join("quorum").join(&node).join("names.dets");
        let bytes = std::fs::read(register).unwrap_or_default();
        bytes.windows(queue.len()).any(|window| window == queue.as_bytes())
    }

    /// Returns a broker client for the default queue.
    pub fn broker(&self) -> Amqp {
        self.broker_on(DEFAULT_QUEUE)
    }

    /// Returns a broker client for `queue`.
    pub fn broker_on(&self, queue: &str) -> Amqp {
        Amqp::new(&self.url(), queue).unwrap()
    }

    /// Runs `rabbitmqctl`, which takes seconds.
    pub async fn ctl(&self, args: &[&str]) {
        let mut command = tokio::process::Command::new(program("rabbitmqctl"));
        command.args(["-q"]).args(args).envs(environment(&self.dir, self.ports));
        let done = command.output().await.unwrap();
        assert!(done.status.success(), "{args:?}: {done:?}");
    }

    /// Starts or restarts the node and waits until it is ready.
    pub async fn restart(&mut self) {
        self.launch().await;
        self.wait_until_ready().await;
    }

    async fn launch(&mut self) {
        self.kill().await;
        let log = self.dir.join("rabbit.log");
        let environment = environment(&self.dir, self.ports);
        let spawned =
            spawn_blocking(move || ProcessGroup::spawn_session(&[&program("rabbitmq-server")], &log, &environment));
        self.node = Some(spawned.await.unwrap());
    }

    async fn wait_until_ready(&self) {
        let broker = self.broker();
        wait_for("RabbitMQ", async || broker.dead_letters().await.is_ok()).await;
        let declared_last = format!("grapevine.dead.{DEFAULT_QUEUE}");
        wait_for("the quorum queue registry", async || self.has_registered(&declared_last)).await;
    }

    /// Sends SIGKILL and waits on a blocking thread, because the exit can take seconds under load.
    pub async fn kill(&mut self) {
        let node = self.node.take();
        spawn_blocking(move || drop(node)).await.unwrap();
    }

    /// Suspends the node with SIGSTOP. Its connections stay open.
    pub fn freeze(&self) {
        self.node.as_ref().unwrap().freeze();
    }

    /// Resumes the node with SIGCONT.
    pub fn thaw(&self) {
        self.node.as_ref().unwrap().signal(Signal::CONT);
    }

    async fn purge_dead_letters(&self) {
        // Connecting also declares any exchange or queue that an earlier test deleted.
        self.broker().waiting().await.unwrap();
        let connection = Connection::connect(&self.url(), ConnectionProperties::default()).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        channel.queue_purge("grapevine.dead".into(), QueuePurgeOptions::default()).await.unwrap();
    }
}

impl Drop for Rabbit {
    /// Prints the end of the node's log if the test failed. Test runners show standard error after the logs of
    /// Grapevine's processes, which are on standard output.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.join(format!("log/{}.log", self.name()))).unwrap_or_default();
            let skipped = log.lines().count().saturating_sub(LOG_LINES);
            eprintln!(
                "end of the log of {}:\n{}",
                self.name(),
                log.lines().skip(skipped).collect::<Vec<_>>().join("\n")
            );
        }
    }
}

/// The parts of the shared node that a test needs for itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Only queues whose names no other test uses.
    OwnQueues,
    /// Also the dead-letter queue, which starts empty.
    DeadLetters,
    /// The whole node, for example to freeze it or change an exchange. The dead-letter queue starts empty.
    Exclusive,
}

/// A test's lease on a shared node, which starts on first use and is killed when the test run ends.
#[derive(Debug)]
pub struct SharedRabbit {
    rabbit: Rabbit,
    _locks: [File; 2],
}

impl SharedRabbit {
    pub async fn lease(access: Access) -> Self {
        let lease = spawn_blocking(move || Self { rabbit: shared_node(), _locks: lock(access) }).await.unwrap();
        // A failed test may have left the node frozen.
        lease.thaw();
        if access != Access::OwnQueues {
            Box::pin(lease.purge_dead_letters()).await;
        }
        lease
    }
}

/// Blocking.
fn shared_node() -> Rabbit {
    let (group, ports, dir) = test_run::once("rabbitmq", || {
        let mut rabbit = Handle::current().block_on(Box::pin(Rabbit::start()));
        rabbit.epmd.take().unwrap().share();
        test_run::keep(rabbit.own_dir.take().unwrap());
        (rabbit.node.take().unwrap().share(), rabbit.ports, rabbit.dir.clone())
    });
    Rabbit { node: Some(ProcessGroup::shared(group)), epmd: None, encrypted_port: 0, ports, dir, own_dir: None }
}

/// Blocks until no other test's access conflicts.
fn lock(access: Access) -> [File; 2] {
    let [queue, dead_letters, node] =
        ["queue.lock", "dead-letters.lock", "node.lock"].map(|name| test_run::open(&test_run::path(name)));
    // Held while waiting, because new shared locks would overtake an exclusive one.
    queue.lock().unwrap();
    match access {
        Access::OwnQueues => node.lock_shared(),
        Access::DeadLetters => dead_letters.lock().and_then(|()| node.lock_shared()),
        Access::Exclusive => node.lock(),
    }
    .unwrap();
    [dead_letters, node]
}

impl Deref for SharedRabbit {
    type Target = Rabbit;

    fn deref(&self) -> &Rabbit {
        &self.rabbit
    }
}

fn program(name: &str) -> String {
    let conda = |prefix| format!("{prefix}/lib/rabbitmq/sbin/{name}");
    std::env::var(PREFIX_VARIABLE).map_or_else(|_unset| prerequisites::program(name), conda)
}

fn environment(dir: &Path, [port, distribution, names]: [u16; 3]) -> Vec<(&'static str, String)> {
    let path = |name: &str| dir.join(name).display().to_string();
    vec![
        ("HOME", path("")),
        ("ERL_EPMD_PORT", names.to_string()),
        ("ERL_EPMD_ADDRESS", "127.0.0.1".to_owned()),
        ("RABBITMQ_NODENAME", format!("grapevine{port}@localhost")),
        ("RABBITMQ_NODE_PORT", port.to_string()),
        ("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1".to_owned()),
        ("RABBITMQ_DIST_PORT", distribution.to_string()),
        ("RABBITMQ_MNESIA_BASE", path("mnesia")),
        ("RABBITMQ_LOG_BASE", path("log")),
        ("RABBITMQ_PID_FILE", path("node.pid")),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", path("enabled_plugins")),
        ("RABBITMQ_CONFIG_FILE", path("rabbitmq.conf")),
        ("RABBITMQ_CONF_ENV_FILE", "/dev/null".to_owned()),
        // Makes the start script `exec` the node, so that the watchdog waits for the node itself to exit.
        ("RUNNING_UNDER_SYSTEMD", "true".to_owned()),
        (
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
            format!("{SINGLE_SCHEDULER} -kernel inet_dist_use_interface {{127,0,0,1}}"),
        ),
        ("RABBITMQ_CTL_ERL_ARGS", SINGLE_SCHEDULER.to_owned()),
    ]
}

async fn wait_for(what: &str, mut ready: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + START_LIMIT;
    while !ready().await {
        assert!(Instant::now() < deadline, "{what} didn't start within {START_LIMIT:?}");
        sleep(Duration::from_millis(100)).await;
    }
}
