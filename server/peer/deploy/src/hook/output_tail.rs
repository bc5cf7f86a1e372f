//! Copies a hook's standard output or error to the peer's, and keeps its end for status reports.

use std::fs::File;
use std::future::pending;
use std::io::{self, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::process::Stdio;

use anstream::adapter::StripBytes;
use grapevine_base::secret;
use rustix::io::Errno;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tracing::warn;

const TAIL_BYTES: usize = 1024;
/// More than the tail, so that a secret that begins before the tail is still recognised.
const RETAINED_BYTES: usize = 8 * TAIL_BYTES;
/// The default capacity of a pipe.
const PIPE_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct OutputTail {
    pipe: Receiver,
    /// The same stream of the peer, unless it is closed.
    log: Option<File>,
    buffer: Vec<u8>,
    tail: Vec<u8>,
    /// Removes ANSI escape sequences, which may span reads.
    escapes: StripBytes,
}

impl OutputTail {
    pub(super) fn new(pipe: OwnedFd, log: impl AsFd) -> io::Result<Self> {
        Ok(Self {
            pipe: Receiver::from_owned_fd(pipe)?,
            log: log.as_fd().try_clone_to_owned().ok().map(File::from),
            buffer: vec![0; PIPE_BYTES],
            tail: Vec::new(),
            escapes: StripBytes::new(),
        })
    }

    pub(super) fn mute(&mut self) {
        self.log = None;
    }

    /// Starts a process that takes over the pipe if the peer is killed, so that the hook does not receive SIGPIPE. It is
    /// killed on drop.
    pub(super) fn guard(&self) -> io::Result<Child> {
        // Opened again, because this pipe does not block.
        let pipe = File::open(format!("/proc/self/fd/{}", self.pipe.as_raw_fd()))?;
        let log = self.log.as_ref().map_or_else(|| Ok(Stdio::null()), |log| log.try_clone().map(Stdio::from))?;
        let mut command = Command::new("sh");
        // Standard input ends with the peer.
        command.args(["-c", "read _; exec cat <&2 2>/dev/null"]).stdin(Stdio::piped()).stdout(log).stderr(pipe);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.current_dir("/").process_group(0).kill_on_drop(true).spawn()
    }

    /// Copies output until `exit` completes.
    pub(super) async fn copy_until<T>(&mut self, exit: impl Future<Output = T>) -> T {
        let copy = async {
            while let Ok(count @ 1..) = self.pipe.read(&mut self.buffer).await {
                self.record(count);
                tokio::task::yield_now().await;
            }
            pending().await
        };
        tokio::select! {
            result = exit => result,
            never = copy => never,
        }
    }

    /// Returns the last [`TAIL_BYTES`] of output of a hook that has exited.
    pub(super) fn finish(mut self) -> String {
        // The pipe is non-blocking. One read empties it, and the next tells whether a writer remains.
        let is_closed = (0..2).any(|_| match rustix::io::read(&self.pipe, self.buffer.as_mut_slice()) {
            Ok(count) => {
                self.record(count);
                count == 0
            }
            Err(error) => error != Errno::AGAIN,
        });
        if !is_closed && let Err(error) = hand_over(self.pipe, self.log) {
            warn!("[Export] failed to forward the output of a hook's background process: {error}");
        }
        // Replacing invalid UTF-8 can lengthen the text.
        let mut text = secret::redact(&String::from_utf8_lossy(&self.tail));
        text.split_off(text.ceil_char_boundary(text.len().saturating_sub(TAIL_BYTES)))
    }

    fn record(&mut self, count: usize) {
        let bytes = self.buffer.get(..count).unwrap_or_default();
        self.escapes.strip_next(bytes).for_each(|plain| self.tail.extend_from_slice(plain));
        self.tail.drain(..self.tail.len().saturating_sub(RETAINED_BYTES));
        // A closed log must not fail the hook.
        drop(self.log.as_mut().map(|log| log.write_all(bytes)));
    }
}

/// Lets `cat` forward a pipe that a background process of the hook still holds. That process would otherwise receive
/// SIGPIPE after the peer exits. Falls back to a thread where there is no `cat`.
fn hand_over(pipe: Receiver, log: Option<File>) -> io::Result<()> {
    let mut pipe = File::from(pipe.into_blocking_fd()?);
    let mut log = log.map_or_else(|| File::create("/dev/null"), Ok)?;
    let mut cat = Command::new("cat");
    cat.stdin(pipe.try_clone()?).stdout(log.try_clone()?).stderr(Stdio::null()).current_dir("/").process_group(0);
    if cat.spawn().is_err() {
        std::thread::Builder::new().spawn(move || io::copy(&mut pipe, &mut log))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tail_is_bounded_and_a_background_process_can_keep_writing() {
        let script = "exec 3<&0; (read _ <&3; echo >&2 && echo alive) & printf '%2000s\\n' end >&2";
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let stdin = child.stdin.take();
        let mut tail = OutputTail::new(child.stderr.take().unwrap().into_owned_fd().unwrap(), io::stderr()).unwrap();
        tail.copy_until(child.wait()).await.unwrap();
        let text = tail.finish();
        assert_eq!((text.len(), text.trim()), (TAIL_BYTES, "end"));
        drop(stdin);
        assert_eq!(child.wait_with_output().await.unwrap().stdout, b"alive\n");
    }
}
