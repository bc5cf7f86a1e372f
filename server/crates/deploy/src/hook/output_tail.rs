//! Copies a hook's standard error to the peer's, and keeps its end for status reports.

use std::fs::File;
use std::future::pending;
use std::io::{self, Write as _};

use anstream::adapter::StripBytes;
use grapevine_base::secret;
use rustix::io::Errno;
use tokio::io::AsyncReadExt as _;
use tokio::process::{ChildStderr, Command};
use tracing::warn;

const TAIL_BYTES: usize = 1024;
/// More than the tail, so that a secret that begins before the tail is still recognised.
const RETAINED_BYTES: usize = 8 * TAIL_BYTES;
/// The default capacity of a pipe.
const PIPE_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct StderrTail {
    pipe: ChildStderr,
    buffer: Vec<u8>,
    tail: Vec<u8>,
    /// Removes ANSI escape sequences, which may span reads.
    escapes: StripBytes,
}

impl StderrTail {
    pub(super) fn new(pipe: ChildStderr) -> Self {
        Self { pipe, buffer: vec![0; PIPE_BYTES], tail: Vec::new(), escapes: StripBytes::new() }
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
        if !is_closed && let Err(error) = hand_over(self.pipe) {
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
        drop(io::stderr().write_all(bytes));
    }
}

/// Lets `cat` forward a pipe that a background process of the hook still holds. That process would otherwise receive
/// SIGPIPE after the peer exits. Falls back to a thread where there is no `cat`.
fn hand_over(pipe: ChildStderr) -> io::Result<()> {
    let mut pipe = File::from(pipe.into_owned_fd()?);
    if Command::new("cat").stdin(pipe.try_clone()?).stdout(io::stderr()).process_group(0).spawn().is_err() {
        let mut log = File::from(rustix::io::fcntl_dupfd_cloexec(io::stderr(), 0)?);
        std::thread::Builder::new().spawn(move || io::copy(&mut pipe, &mut log))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use super::*;

    #[tokio::test]
    async fn tail_is_bounded_and_a_background_process_can_keep_writing() {
        let script = "exec 3<&0; (read _ <&3; echo >&2 && echo alive) & printf '%2000s\\n' end >&2";
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (stdin, mut tail) = (child.stdin.take(), StderrTail::new(child.stderr.take().unwrap()));
        tail.copy_until(child.wait()).await.unwrap();
        let text = tail.finish();
        assert_eq!((text.len(), text.trim()), (TAIL_BYTES, "end"));
        drop(stdin);
        assert_eq!(child.wait_with_output().await.unwrap().stdout, b"alive\n");
    }
}
