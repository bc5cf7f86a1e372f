//! A restartable `serve` or `peer` process with its own data directory.

use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use grapevine_base::log_lines::{LISTENING, Line};
use grapevine_blob::directory;
use shared::ids::Version;
use shared::wire::rest::FileOut;
use tempfile::TempDir;

use crate::ports::free_ports;
use crate::process::{Process, binary};
use crate::wait::wait_for;

pub type Variables = Vec<(String, String)>;

/// A server or peer process that restarts with the same ports and data directory. Killed when dropped.
#[derive(Debug)]
pub struct Node {
    /// Peer address, as `127.0.0.1:PORT`.
    pub addr: String,
    pub port: u16,
    process: Option<Process>,
    pub args: Vec<String>,
    pub variables: Variables,
    startup_line: &'static str,
    dir: TempDir,
}

impl Node {
    /// Starts a peer with `dir` as its data directory.
    pub fn peer(dir: TempDir, name: &str, flags: &[&str]) -> Self {
        Self::join_in(dir, &[], &[&["--machine-name", name], flags].concat())
    }

    /// Starts an unnamed peer that dials the given ports on loopback.
    pub fn join(contacts: &[u16], flags: &[&str]) -> Self {
        Self::join_in(tempfile::tempdir().unwrap(), contacts, flags)
    }

    /// Like [`Self::join`], with `dir` as the data directory.
    pub fn join_in(dir: TempDir, contacts: &[u16], flags: &[&str]) -> Self {
        Self::join_with(dir, contacts, flags, Vec::new())
    }

    pub(crate) fn join_with(dir: TempDir, contacts: &[u16], flags: &[&str], variables: Variables) -> Self {
        let [port] = free_ports();
        let mut args = vec!["peer".to_owned(), "--port".to_owned(), port.to_string()];
        args.extend(contacts.iter().flat_map(|contact| ["--peer".to_owned(), format!("127.0.0.1:{contact}")]));
        let args: Vec<&str> = args.iter().map(String::as_str).chain(flags.iter().copied()).collect();
        Self::start(dir, port, LISTENING, &args, variables)
    }

    pub(crate) fn start(
        dir: TempDir,
        port: u16,
        startup_line: &'static str,
        args: &[&str],
        variables: Variables,
    ) -> Self {
        let args =
            args.iter().copied().chain(["--data-dir", dir.path().to_str().unwrap()]).map(str::to_owned).collect();
        let mut node =
            Self { addr: format!("127.0.0.1:{port}"), port, process: None, args, variables, startup_line, dir };
        node.restart();
        node
    }

    /// Starts the process again. Kills it first if it is running.
    pub fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// Like [`Self::restart`], with extra flags for this run only.
    pub fn restart_with(&mut self, flags: &[&str]) {
        self.process = None;
        let args: Vec<&str> = self.args.iter().map(String::as_str).chain(flags.iter().copied()).collect();
        self.process.insert(Process::start_with(&args, &self.variables)).wait_for_log(self.startup_line);
        // A server would silently move to the next port.
        assert_eq!(self.process().count(format!("{} is in use", self.addr)), 0, "another process took the peer port");
    }

    /// Like [`Self::restart`], with a shared library preloaded for this run only.
    pub fn restart_preloading(&mut self, library: &Path) {
        let mut command = Command::new(binary());
        command.args(&self.args).env("LD_PRELOAD", library);
        self.process.insert(Process::start_via(command, &[])).wait_for_log(self.startup_line);
    }

    pub fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    /// Shuts the process down gracefully, and returns its log.
    pub fn stop(&mut self) -> Vec<String> {
        let (status, log) = self.process.take().unwrap().stop();
        assert!(status.success(), "{status}; log:\n{}", log.join("\n"));
        log
    }

    pub fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn socket_addr(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    pub fn blob_path(&self, file: &FileOut) -> PathBuf {
        directory::path(&self.dir().join("contents"), file.content_hash.parse().unwrap())
    }

    /// Waits until the peer holds the file, verifies it and returns the number of bytes fetched.
    pub fn wait_for_file(&self, file: &FileOut, bytes: &[u8]) -> usize {
        let line = self.process().wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(file.version)));
        let fetched = line.split("fetched_bytes=").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
        self.wait_for_blob(file, bytes);
        fetched
    }

    /// Waits for the blob to get its final name, which happens once it is durable, and verifies it.
    pub fn wait_for_blob(&self, file: &FileOut, bytes: &[u8]) {
        wait_for(&file.filename, || self.blob_path(file).exists());
        let mut found = Vec::new();
        directory::open_path(&self.blob_path(file)).unwrap().reader().read_to_end(&mut found).unwrap();
        assert!(found == bytes, "{} has the wrong content", file.filename);
    }
}
