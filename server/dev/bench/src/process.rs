//! Starts `grapevine serve` and `grapevine peer` as child processes.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

use crate::BenchError;
use crate::timeouts::STALL_TIMEOUT;

/// The rest of a process's log. The caller must keep reading it, or the pipe fills up.
pub(crate) type Log = Lines<BufReader<ChildStderr>>;

/// Spawns this executable with `dir` as its data directory. Returns the process, which is killed on drop, and the
/// address logged after each startup marker.
pub(crate) async fn start<const N: usize>(
    args: &[&str],
    dir: &Path,
    markers: [&str; N],
) -> Result<(Child, [SocketAddr; N], Log), BenchError> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(args).arg("--data-dir").arg(dir).env("RUST_LOG", "info").env("NO_COLOR", "1");
    let mut process = command.stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let failed = |last_line| BenchError::Startup { command: args.join(" "), last_line };
    let mut log = BufReader::new(process.stderr.take().ok_or_else(|| failed(String::new()))?).lines();
    let (mut addrs, mut line) = ([None; N], String::new());
    while addrs.iter().any(Option::is_none) {
        line = timeout(STALL_TIMEOUT, log.next_line()).await.unwrap_or(Ok(None))?.ok_or_else(|| failed(line))?;
        for (addr, marker) in addrs.iter_mut().zip(markers) {
            *addr = addr.or_else(|| parse_addr(&line, marker));
        }
    }
    Ok((process, addrs.map(|addr| addr.unwrap_or_else(|| SocketAddr::from(([0; 4], 0)))), log))
}

pub(crate) async fn discard(mut log: Log) {
    while let Ok(Some(_)) = log.next_line().await {}
}

fn parse_addr(line: &str, marker: &str) -> Option<SocketAddr> {
    let (_, rest) = line.split_once(marker)?;
    rest.split([' ', '/']).find_map(|word| word.parse().ok())
}
