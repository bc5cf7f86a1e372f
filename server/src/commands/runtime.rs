//! The async runtimes that commands run on.

use std::time::Duration;

use anyhow::Context as _;
use grapevine_base::rlimit;
use tokio::runtime::{Builder, Handle};

/// Blob I/O has one worker thread per core, but a blocked write must not stop all of it.
const MIN_TRANSFER_THREADS: usize = 2;
/// Each connection uses one thread at a time, and a download has few busy ones.
const MAX_TRANSFER_THREADS: usize = 8;
/// Tokio starts a thread with a stack of 2 MiB whenever none is idle, so busy cores soon lead to its default of 512. This
/// is three times the connections to a shared database, each of which can occupy a thread.
const MAX_BLOCKING_THREADS: usize = 48;
/// How long to wait at exit for blocked calls, so that a hung file system cannot keep the process alive.
const BLOCKED_IO_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn block_on(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let mut builder = Builder::new_multi_thread();
    builder.max_blocking_threads(MAX_BLOCKING_THREADS);
    run(builder, command)
}

pub(super) fn block_on_one_thread(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    run(Builder::new_current_thread(), command)
}

fn run(mut builder: Builder, command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    rlimit::raise_limit();
    let runtime = builder.enable_all().build().context("failed to start the async runtime")?;
    let result = runtime.block_on(command);
    runtime.shutdown_timeout(BLOCKED_IO_TIMEOUT);
    result
}

/// Gives `command` a separate runtime for blob transfers, so that disk I/O cannot delay gossip.
pub(super) fn with_transfer_threads(command: impl FnOnce(Handle) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut builder = Builder::new_multi_thread();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = cores.clamp(MIN_TRANSFER_THREADS, MAX_TRANSFER_THREADS);
    let builder = builder.worker_threads(threads).thread_name("contents").enable_all();
    let runtime = builder.build().context("failed to start the file transfer threads")?;
    let result = command(runtime.handle().clone());
    runtime.shutdown_timeout(BLOCKED_IO_TIMEOUT);
    result
}
