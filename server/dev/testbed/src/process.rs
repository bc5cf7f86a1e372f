//! Runs the `grapevine` binary as a child process and captures its log.

use std::fmt::{Debug, Display};
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_base::log_lines::Line;
use grapevine_base::timers::DIVISOR_VARIABLE;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process};
use shared::ids::Version;

use crate::leftovers::end_with_test;
use crate::wait::{TIMEOUT, wait_until_stopped};

/// Returns the path of the `grapevine` binary that Cargo built with the running test.
pub fn binary() -> PathBuf {
    std::env::var_os("CARGO_BIN_EXE_grapevine").expect("Cargo sets it for the tests of `server`").into()
}

/// The variable with which a process waits only a third of its fixed grace periods.
pub fn short_timers() -> (String, String) {
    timers_divided_by(3)
}

/// Like [`short_timers`], for a test whose result does not depend on finishing anything within those periods.
pub fn timers_divided_by(divisor: u32) -> (String, String) {
    (DIVISOR_VARIABLE.to_owned(), divisor.to_string())
}

/// Writes an executable file.
pub fn write_script(path: impl AsRef<Path>, text: impl AsRef<[u8]>) {
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

/// Runs `grapevine` to completion, and returns its exit status, standard output and standard error.
pub fn grapevine(args: &[&str]) -> (i32, String, String) {
    let done = Command::new(binary()).args(args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (done.status.code().unwrap(), text(done.stdout), text(done.stderr))
}

/// A running `grapevine`. Killed when dropped.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: Arc<SharedLog>,
}

#[derive(Debug, Default)]
struct SharedLog {
    buffer: Mutex<LogBuffer>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct LogBuffer {
    lines: Vec<String>,
    /// Whether standard error has been closed.
    ended: bool,
}

impl Process {
    pub fn start(args: &[&str]) -> Self {
        Self::start_with(args, &[])
    }

    pub fn start_with(args: &[&str], variables: &[(String, String)]) -> Self {
        Self::spawn(Command::new(binary()).args(args).envs(variables.iter().cloned()), args.join(" "))
    }

    /// Starts `grapevine` through a wrapper command that `exec`s it.
    pub fn start_via(mut command: Command, args: &[&str]) -> Self {
        Self::spawn(command.args(args), args.join(" "))
    }

    /// Runs a command line with `sh -c`.
    pub fn shell(command: &str) -> Self {
        Self::spawn(Command::new("sh").args(["-c", command]), command.to_owned())
    }

    fn spawn(command: &mut Command, name: String) -> Self {
        let mut child = end_with_test(command)
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = Arc::new(SharedLog::default());
        let writer = Arc::clone(&log);
        let stderr = child.stderr.take().unwrap();
        std::thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                writer.buffer.lock().lines.push(line);
                writer.changed.notify_all();
            }
            writer.buffer.lock().ended = true;
            writer.changed.notify_all();
        });
        Self { name, child, log }
    }

    /// Waits for a log line that contains `text` and returns the first match.
    pub fn wait_for_log(&self, text: impl Display) -> String {
        self.wait_for_logs(&[text.to_string()]).pop().unwrap()
    }

    /// Waits until each of `texts` has been logged and returns their first matches.
    pub fn wait_for_logs(&self, texts: &[impl AsRef<str>]) -> Vec<String> {
        let buffer = self.wait_until(TIMEOUT, |lines| {
            let texts = texts.iter().map(AsRef::as_ref);
            let missing: Vec<&str> = texts.filter(|text| !lines.iter().any(|line| line.contains(text))).collect();
            (!missing.is_empty()).then_some(missing)
        });
        let first = |text: &str| buffer.lines.iter().find(|line| line.contains(text)).cloned();
        texts.iter().filter_map(|text| first(text.as_ref())).collect()
    }

    /// Waits until at least `times` log lines contain `text`.
    pub fn wait_for_log_count(&self, text: impl Display, times: usize, limit: Duration) {
        let text = text.to_string();
        drop(self.wait_until(limit, |lines| {
            let log = lines.iter().filter(|line| line.contains(&text)).count();
            (log < times).then(|| (text.clone(), times))
        }));
    }

    /// Waits until `missing` returns `None`. Panics on timeout or if the process exits first.
    fn wait_until<T: Debug>(
        &self,
        limit: Duration,
        missing: impl Fn(&[String]) -> Option<T>,
    ) -> MutexGuard<'_, LogBuffer> {
        let end = Instant::now() + limit;
        let mut buffer = self.log.buffer.lock();
        while let Some(missing) = missing(&buffer.lines) {
            let left = end.saturating_duration_since(Instant::now());
            let state = if buffer.ended { "exited and" } else { "" };
            let log = || buffer.lines.join("\n");
            assert!(
                !left.is_zero() && !buffer.ended,
                "`{}` {state} did not log {missing:?}; log:\n{}",
                self.name,
                log()
            );
            self.log.changed.wait_for(&mut buffer, left);
        }
        buffer
    }

    pub fn has_exited(&self) -> bool {
        self.log.buffer.lock().ended
    }

    /// Number of open sockets.
    pub fn sockets(&self) -> usize {
        let files = fs::read_dir(format!("/proc/{}/fd", self.child.id())).unwrap();
        let leads_to = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        leads_to.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
    }

    /// Returns the open files that were created in `dir` and have no name.
    pub fn unnamed_files(&self, dir: &Path) -> Vec<fs::Metadata> {
        let files = fs::read_dir(format!("/proc/{}/fd", self.child.id())).unwrap().flatten().map(|file| file.path());
        let inside = files.filter(|file| fs::read_link(file).is_ok_and(|target| target.parent() == Some(dir)));
        inside.filter_map(|file| file.metadata().ok()).filter(|found| found.nlink() == 0).collect()
    }

    /// Number of threads that have this name.
    pub fn threads(&self, name: &str) -> usize {
        let threads = fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        let names = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("comm")).ok());
        names.filter(|found| found.trim_end() == name).count()
    }

    /// Resident anonymous memory, in KiB.
    pub fn memory_kib(&self) -> u64 {
        self.status_kib("RssAnon:")
    }

    /// The most resident memory so far, in KiB.
    pub fn peak_memory_kib(&self) -> u64 {
        self.status_kib("VmHWM:")
    }

    fn status_kib(&self, label: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(label)).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    /// Number of system calls so far that read or wrote a file.
    pub fn io_calls(&self) -> u64 {
        let io = fs::read_to_string(format!("/proc/{}/io", self.child.id())).unwrap();
        let counts = io.lines().filter_map(|line| line.strip_prefix("syscr: ").or(line.strip_prefix("syscw: ")));
        counts.map(|count| count.parse::<u64>().unwrap()).sum()
    }

    /// Bytes so far that were read from files, and that were written to them.
    pub fn io_bytes(&self) -> [u64; 2] {
        let io = fs::read_to_string(format!("/proc/{}/io", self.child.id())).unwrap();
        ["rchar: ", "wchar: "].map(|name| io.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap())
    }

    /// Number of log lines so far that contain `text`.
    pub fn count(&self, text: impl Display) -> usize {
        let text = text.to_string();
        self.log.buffer.lock().lines.iter().filter(|line| line.contains(&text)).count()
    }

    /// Returns the log so far.
    pub fn lines(&self) -> Vec<String> {
        self.log.buffer.lock().lines.clone()
    }

    /// Suspends the process with SIGSTOP. Its connections stay open.
    pub fn freeze(&self) {
        kill_process(Pid::from_child(&self.child), Signal::STOP).unwrap();
        wait_until_stopped(Pid::from_child(&self.child));
    }

    /// Resumes the process with SIGCONT.
    pub fn thaw(&self) {
        kill_process(Pid::from_child(&self.child), Signal::CONT).unwrap();
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(self) -> ExitStatus {
        self.stop().0
    }

    /// Like [`Self::terminate`], but also returns the log.
    pub fn stop(self) -> (ExitStatus, Vec<String>) {
        self.signal(Signal::TERM);
        self.wait_with_log()
    }

    /// Waits for the process to exit.
    pub fn wait(self) -> ExitStatus {
        self.wait_with_log().0
    }

    fn wait_with_log(mut self) -> (ExitStatus, Vec<String>) {
        let end = Instant::now() + TIMEOUT;
        let mut buffer = self.log.buffer.lock();
        while !buffer.ended {
            let left = end.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "`{}` did not exit; log:\n{}", self.name, buffer.lines.join("\n"));
            self.log.changed.wait_for(&mut buffer, left);
        }
        let lines = buffer.lines.clone();
        drop(buffer);
        (self.child.wait().unwrap(), lines)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
        if std::thread::panicking() {
            let buffer = self.log.buffer.lock();
            println!("log of `{}`:\n{}", self.name, buffer.lines.join("\n"));
        }
    }
}

/// The line that a peer logs when it applies version 1 of `file`.
pub fn applied(file: &str) -> String {
    Line::Applied(&file.parse().unwrap(), Version(1)).to_string()
}

/// The line that the bridge logs when it forwards version 1 of `file`.
pub fn forwarded(file: &str) -> String {
    Line::Forwarded(&file.parse().unwrap(), Version(1)).to_string()
}
