//! A private PostgreSQL server. It runs as another user if the tests run as root, which PostgreSQL refuses.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::LazyLock;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

use crate::ports::free_ports;
use crate::prerequisites::program;
use crate::process_group::ProcessGroup;
use crate::test_run::{self, unique_name};
use crate::wait::wait_for;

pub const PASSWORD: &str = "pg-secret";
const NOBODY: u32 = 65534;

/// Field order matters: the server must stop before its directory is deleted.
#[derive(Debug)]
pub struct Postgres {
    server: Option<ProcessGroup>,
    pub port: u16,
    /// `None` for the shared server.
    dir: Option<TempDir>,
}

/// One database of a [`Postgres`].
#[derive(Debug, Clone)]
pub struct Database {
    pub port: u16,
    pub name: String,
}

/// The stopped processes of a server. They continue when this is dropped.
#[derive(Debug)]
pub struct Frozen(Vec<Pid>);

impl Drop for Frozen {
    fn drop(&mut self) {
        for pid in &self.0 {
            let _has_exited = kill_process(*pid, Signal::CONT);
        }
    }
}

impl Postgres {
    /// Returns a server that starts on first use and stops when the test run ends.
    pub fn shared() -> &'static Self {
        static SERVER: LazyLock<Postgres> = LazyLock::new(|| {
            let port = test_run::once("postgres", || {
                let Postgres { server, port, dir } = Postgres::start(None);
                server.unwrap().share();
                test_run::keep(dir.unwrap());
                port
            });
            Postgres { server: None, port, dir: None }
        });
        &SERVER
    }

    /// Starts a server that requires a password. It offers TLS if given a PEM certificate and key.
    pub fn start(tls: Option<[&str; 2]>) -> Self {
        let dir = tempfile::Builder::new().prefix("grapevine-postgres").tempdir().unwrap();
        let data = dir.path().join("data");
        let password = dir.path().join("password");
        hand_over(dir.path());
        write_private(&password, PASSWORD);
        let mut initdb = as_server_user("initdb");
        initdb.extend(
            ["-U", "grapevine", "-A", "scram-sha-256", "-E", "UTF8", "--no-locale", "--no-sync"].map(str::to_owned),
        );
        let (program, args) = initdb.split_first().unwrap();
        let done = Command::new(program).args(args).arg("--pwfile").arg(password).arg(&data).current_dir(&dir).output();
        assert!(done.as_ref().is_ok_and(|done| done.status.success()), "initdb failed: {done:?}");
        let [port] = free_ports();
        for (name, pem) in ["server.crt", "server.key"].into_iter().zip(tls.into_iter().flatten()) {
            write_private(&data.join(name), pem);
        }
        let settings = format!(
            "port = {port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\nmax_connections = 800\nssl = {}\n",
            tls.is_some()
        );
        fs::write(data.join("postgresql.auto.conf"), settings).unwrap();
        let mut server = Self { server: None, port, dir: Some(dir) };
        server.restart();
        server
    }

    #[must_use]
    pub fn start_standby(&self) -> Self {
        let [port] = free_ports();
        let mut standby = self.copy_as_standby(port);
        standby.restart();
        standby
    }

    /// Returns a stopped standby that has the changes so far.
    #[must_use]
    pub fn copy_as_standby(&self, port: u16) -> Self {
        let dir = tempfile::Builder::new().prefix("grapevine-postgres").tempdir().unwrap();
        let data = dir.path().join("data");
        hand_over(dir.path());
        let command = as_server_user("pg_basebackup");
        let (program, args) = command.split_first().unwrap();
        let flags = ["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "-d", &self.maintenance().url(), "-D"];
        let done = Command::new(program).args(args).args(flags).arg(&data).current_dir(&dir).output().unwrap();
        assert!(done.status.success(), "{done:?}");
        let mut settings = fs::File::options().append(true).open(data.join("postgresql.auto.conf")).unwrap();
        writeln!(settings, "port = {port}").unwrap();
        Self { server: None, port, dir: Some(dir) }
    }

    pub fn promote(&self) {
        assert_eq!(self.maintenance().query("SELECT pg_promote()"), ["t"]);
    }

    /// Changes a setting for all sessions.
    pub fn set(&self, name: &str, value: &str) {
        self.maintenance().query(&format!("ALTER SYSTEM SET {name} = '{value}'"));
        self.maintenance().query("SELECT pg_reload_conf()");
    }

    /// Requires of `role` a client certificate that `ca_pem` has issued, in addition to its password.
    pub fn require_certificate(&self, role: &str, ca_pem: &str) {
        let data = self.dir.as_ref().unwrap().path().join("data");
        write_private(&data.join("clients.crt"), ca_pem);
        let rules = format!(
            "hostssl all {role} all scram-sha-256 clientcert=verify-ca\nhost all grapevine all scram-sha-256\n"
        );
        fs::write(data.join("pg_hba.conf"), rules).unwrap();
        self.set("ssl_ca_file", "clients.crt");
    }

    /// Makes the server hang. The kernel still accepts connections.
    pub fn freeze(&self) -> Frozen {
        let pid_file = fs::read_to_string(self.dir.as_ref().unwrap().path().join("data/postmaster.pid")).unwrap();
        // Each of its processes has its own process group.
        let mut pids = self.maintenance().query("SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid()");
        pids.extend(pid_file.lines().next().map(str::to_owned));
        let mut pids: Vec<_> = pids.iter().map(|pid| Pid::from_raw(pid.parse().unwrap()).unwrap()).collect();
        pids.retain(|pid| kill_process(*pid, Signal::STOP).is_ok());
        Frozen(pids)
    }

    /// Stops the server without a checkpoint, like a crash.
    pub fn crash(&mut self) {
        self.server = None;
    }

    pub fn restart(&mut self) {
        self.crash();
        let dir = self.dir.as_ref().unwrap().path();
        let mut command = as_server_user("postgres");
        command.extend(["-D".to_owned(), dir.join("data").display().to_string()]);
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        // SIGKILL would leave the server's shared memory behind.
        let environment = [("STOP_SIGNAL", "QUIT".to_owned())];
        self.server = Some(ProcessGroup::spawn(&command, &dir.join("log"), &environment));
        wait_for("PostgreSQL", || self.maintenance().psql("SELECT 1").status.success());
    }

    pub fn create_database(&self) -> Database {
        let name = unique_name();
        self.maintenance().query(&format!("CREATE DATABASE {name}"));
        Database { port: self.port, name }
    }

    fn maintenance(&self) -> Database {
        Database { port: self.port, name: "postgres".to_owned() }
    }
}

impl Database {
    pub fn url(&self) -> String {
        format!("postgres://grapevine:{PASSWORD}@127.0.0.1:{}/{}", self.port, self.name)
    }

    /// Runs SQL and returns one line per row, with `|` between columns.
    pub fn query(&self, sql: &str) -> Vec<String> {
        let done = self.psql(sql);
        assert!(done.status.success(), "{sql}: {}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8_lossy(&done.stdout).lines().map(str::to_owned).collect()
    }

    /// Requests one of the catalogue's advisory locks, and keeps it until the caller waits for the process.
    pub fn hold_lock(&self, subject: &str) -> Child {
        let mut psql = Command::new(program("psql"));
        let mut psql =
            psql.args(["-Xq", "-d", &self.url()]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        writeln!(psql.stdin.as_mut().unwrap(), "SELECT pg_advisory_lock(hashtextextended('{subject}', 0));").unwrap();
        psql
    }

    /// Dumps this database and restores it to an empty one.
    pub fn copy_to(&self, target: &Self) {
        let dump = tempfile::NamedTempFile::new().unwrap();
        for (name, args) in
            [("pg_dump", ["-Fc", "-d", &self.url(), "-f"]), ("pg_restore", ["-O", "-e", "-d", &target.url()])]
        {
            assert!(Command::new(program(name)).args(args).arg(dump.path()).status().unwrap().success());
        }
    }

    fn psql(&self, sql: &str) -> Output {
        Command::new(program("psql")).args(["-XAtq", "-d", &self.url(), "-c", sql]).output().unwrap()
    }
}

/// Prefers the user who called `sudo`, because the server may be unpacked in that user's home directory.
fn server_user() -> u32 {
    let caller = std::env::var("SUDO_UID").ok().and_then(|id| id.parse().ok());
    caller.filter(|id| *id != 0).unwrap_or(NOBODY)
}

pub(crate) fn as_server_user(name: &str) -> Vec<String> {
    if !geteuid().is_root() {
        return vec![program(name)];
    }
    let id = server_user();
    let prefix = ["setpriv".to_owned(), format!("--reuid={id}"), format!("--regid={id}"), "--clear-groups".to_owned()];
    prefix.into_iter().chain([program(name)]).collect()
}

pub(crate) fn write_private(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    hand_over(path);
}

pub(crate) fn hand_over(path: &Path) {
    if geteuid().is_root() {
        chown(path, Some(server_user()), Some(server_user())).unwrap();
    }
}
