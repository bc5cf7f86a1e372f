//! Machines simulated by network namespaces.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use grapevine_testbed::prerequisites::{missing, program, require};
use grapevine_testbed::process::Process;

use crate::support::rerun::rerun_current_test;
use crate::support::unshare::unshare;

/// Environment variable that marks the child process of [`private_network`].
const INSIDE_VAR: &str = "GRAPEVINE_TEST_NETWORK";

/// A network namespace, kept alive by a sleeping process.
pub(crate) struct Machine(Child);

impl Machine {
    pub(crate) fn new() -> Self {
        require(&["ip"]);
        let mut holder = Command::new("unshare");
        holder.args(["--net", "sh", "-c", "ip link set lo up && echo up && exec sleep 600"]);
        let mut machine = Self(holder.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());

        let mut line = String::new();
        BufReader::new(machine.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        if line != "up\n" {
            missing("root, with permission to create network namespaces");
        }
        machine
    }

    pub(crate) fn pid(&self) -> String {
        self.0.id().to_string()
    }

    /// Builds a command that runs inside the namespace.
    pub(crate) fn enter(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.pid(), "--net", "--", program]);
        command
    }

    pub(crate) fn ip(&self, args: &str) {
        let done = self.enter("ip").args(args.split(' ')).status().unwrap();
        assert!(done.success(), "ip {args}");
    }

    pub(crate) fn start(&self, args: &[&str]) -> Process {
        let mut command = self.enter("env");
        // Links between peers of one process are logged only at debug level.
        command.args(["RUST_LOG=info,server::peer=debug", env!("CARGO_BIN_EXE_grapevine")]);
        Process::start_via(command, args)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Reruns the current test in its own network namespace at 10.77.0.1, joined by the device `cable` to a machine at
/// 10.77.0.2. Returns that machine in the child process and `None` in the parent.
pub(crate) fn private_network() -> Option<Machine> {
    if std::env::var_os(INSIDE_VAR).is_some() {
        let remote = Machine::new();
        configure("ip link set lo up");
        configure(&format!("ip link add cable up type veth peer name cable netns {}", remote.pid()));
        configure("ip address add 10.77.0.1/24 dev cable");
        remote.ip("address add 10.77.0.2/24 dev cable");
        remote.ip("link set cable up");
        return Some(remote);
    }
    rerun_current_test(unshare(&["--net"]).arg(std::env::current_exe().unwrap()).env(INSIDE_VAR, "1"));
    None
}

/// Runs an `ip` or `nft` command line in the namespace of [`private_network`].
pub(crate) fn configure(command: &str) {
    assert!(std::env::var_os(INSIDE_VAR).is_some(), "refusing to change the host's network");
    let (name, args) = command.split_once(' ').unwrap();
    assert!(Command::new(program(name)).args(args.split(' ')).status().unwrap().success(), "{command}");
}
