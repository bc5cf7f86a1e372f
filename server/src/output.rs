//! Standard output for commands. A closed pipe (as with `| head`) ends the command silently with status 0.

use std::io::{self, Stdout, Write};

/// Distinguishes a broken stdout pipe from other broken pipes.
#[derive(Debug, thiserror::Error)]
#[error("standard output was closed")]
struct StdoutClosed;

/// A stdout writer that tags broken-pipe errors so that [`is_stdout_closed`] can recognise them.
#[derive(Debug)]
pub struct Output(Stdout);

impl Default for Output {
    fn default() -> Self {
        Self(io::stdout())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(tag_broken_pipe)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().map_err(tag_broken_pipe)
    }
}

fn tag_broken_pipe(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::BrokenPipe { io::Error::new(error.kind(), StdoutClosed) } else { error }
}

pub fn is_stdout_closed(error: &anyhow::Error) -> bool {
    let mut inner = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
    inner.any(|inner| inner.downcast_ref::<StdoutClosed>().is_some())
}

#[doc(hidden)]
pub use crate::released::output::*;
