//! Copies a hook's standard error to the peer's, and keeps its end for status reports.

use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use tokio::process::ChildStderr;
use tokio::sync::watch;
use tokio::time::timeout;

const TAIL_BYTES: usize = 1024;
/// Time to wait for the end of the output. A background process started by the hook can keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct StderrTail(watch::Receiver<Vec<u8>>);

impl StderrTail {
    /// Copies `stderr` until its last writer closes it. Uses a thread, because that may be long after the hook exits.
    pub(super) fn capture(stderr: ChildStderr) -> io::Result<Self> {
        let (mut pipe, (tail, receiver)) = (File::from(stderr.into_owned_fd()?), watch::channel(Vec::new()));
        std::thread::Builder::new()
            .name("hook-stderr".to_owned())
            .spawn(move || io::copy(&mut pipe, &mut Tee(tail)))?;
        Ok(Self(receiver))
    }

    /// Returns the end of the output, at most [`TAIL_BYTES`] long.
    pub(super) async fn text(mut self) -> String {
        drop(timeout(DRAIN_TIMEOUT, async { while self.0.changed().await.is_ok() {} }).await);
        // Replacing invalid UTF-8 can lengthen the text.
        let mut text = String::from_utf8_lossy(&self.0.borrow()).into_owned();
        text.split_off(text.ceil_char_boundary(text.len().saturating_sub(TAIL_BYTES)))
    }
}

struct Tee(watch::Sender<Vec<u8>>);

impl Write for Tee {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send_modify(|tail| {
            tail.extend_from_slice(bytes);
            tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        });
        // A closed log must not fail the hook.
        drop(io::stderr().write_all(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::process::Command;

    use super::*;

    #[tokio::test]
    async fn tail_is_bounded_and_does_not_wait_for_the_pipe_to_close() {
        let mut command = Command::new("sh");
        command.args(["-c", "printf '%2000s\\n' end >&2; read _"]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        let mut tail = StderrTail::capture(child.stderr.take().unwrap()).unwrap();
        tail.0.wait_for(|bytes| bytes.ends_with(b"\n")).await.unwrap();
        let text = tail.text().await;
        assert_eq!((text.len(), text.trim()), (TAIL_BYTES, "end"));
    }
}
