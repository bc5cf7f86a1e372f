//! Runs the server and peers of the content benchmark. Uploads go through the REST API, and completed downloads are
//! detected in the peers' logs.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use grapevine_base::log_lines::{HOLDS, LISTENING, READY};
use grapevine_base::shutdown::Tasks;
use reqwest::Body;
use shared::ids::{FileId, Version};
use shared::wire::rest::FileOut;
use tempfile::{NamedTempFile, TempDir};
use tokio::process::Child;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;

use crate::content::baseline::Cost;
use crate::process::{self, Log};
use crate::rest::Rest;
use crate::timeouts::STALL_TIMEOUT;
use crate::{BenchError, procfs};

/// Number of concurrent small-file uploads.
const CONNECTIONS: usize = 32;
const CHANNEL_CAPACITY: usize = 1024;
const READ_BUFFER_BYTES: usize = 256 << 10;

pub(super) struct Upload(NamedTempFile);

impl Upload {
    pub(super) fn new(dir: &Path, bytes: &[u8]) -> io::Result<Self> {
        let mut file = NamedTempFile::new_in(dir)?;
        file.write_all(bytes)?;
        Ok(Self(file))
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }
}

/// A completed download, parsed from a peer's log.
struct Download {
    file: FileId,
    version: Version,
    fetched_bytes: u64,
    at: Instant,
}

/// The server and peer processes, which are killed on drop.
pub(super) struct Network {
    dir: TempDir,
    api: Rest,
    processes: Vec<Child>,
    downloads: mpsc::Receiver<Download>,
    /// Tasks that read the processes' logs.
    _readers: Tasks,
}

impl Network {
    /// Starts a server and `nodes` peers connected to it.
    pub(super) async fn start(nodes: usize) -> Result<Self, BenchError> {
        let dir = tempfile::Builder::new().prefix("grapevine-bench").tempdir()?;
        let ((sender, downloads), readers) = (mpsc::channel(CHANNEL_CAPACITY), Tasks::default());
        let args = ["serve", "--port", "0", "--peers", "0", "--peer-port", "0", "--keep-versions", "2"];
        let (server, [origin, api], log) =
            process::start(&args, &dir.path().join("server"), [LISTENING, READY]).await?;
        readers.spawn(process::discard(log));
        let mut processes = vec![server];
        for node in 0..nodes {
            let args = ["peer", "--port", "0", "--peer", &origin.to_string()];
            let (peer, _, log) = process::start(&args, &dir.path().join(format!("peer-{node}")), [LISTENING]).await?;
            readers.spawn(forward_downloads(log, sender.clone()));
            processes.push(peer);
        }
        Ok(Self { dir, api: Rest::new(api)?, processes, downloads, _readers: readers })
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Private memory of the largest process, in KiB.
    pub(super) fn private_kib(&self) -> u64 {
        self.processes.iter().filter_map(Child::id).map(|pid| procfs::memory(pid).private).max().unwrap_or_default()
    }

    /// Uploads a file, waits until all peers have it, then deletes it. Returns the replication cost, counted from the
    /// upload response, and the duration of the upload.
    pub(super) async fn replicate(&mut self, upload: &Upload) -> Result<(Cost, Duration), BenchError> {
        let started = Instant::now();
        let file = send(&self.api, None, upload).await?;
        let (uploaded, cpu_us) = (Instant::now(), self.cpu_us());
        let (last, _) = self.wait_replicated([file.id.clone()].into(), Version(1)).await?;
        let cpu = Duration::from_micros(self.cpu_us().saturating_sub(cpu_us)).as_secs_f64();
        self.api.delete(&file.id, Version(1)).await?;
        Ok((Cost { wall: last.saturating_duration_since(uploaded).as_secs_f64(), cpu }, uploaded - started))
    }

    /// Uploads files concurrently. Returns the time until every peer has all of them.
    pub(super) async fn replicate_many(&mut self, files: Vec<Vec<u8>>) -> Result<Duration, BenchError> {
        let uploads: Vec<Upload> =
            files.into_iter().map(|file| Upload::new(self.dir(), &file)).collect::<Result<_, _>>()?;
        let (started, api) = (Instant::now(), self.api.clone());
        let sent = stream::iter(uploads.iter().map(|upload| send(&api, None, upload)));
        let files = sent.buffer_unordered(CONNECTIONS).map_ok(|file| file.id).try_collect();
        // Drain the peers' logs while uploading, or their pipes would fill up.
        let mut early = Vec::new();
        let files: BTreeSet<String> = {
            tokio::pin!(files);
            loop {
                tokio::select! {
                    files = &mut files => break files?,
                    Some(download) = self.downloads.recv() => early.push(download),
                }
            }
        };
        let missing = files.len() * self.peers() - early.len();
        let mut last = early.iter().map(|held| held.at).max().unwrap_or(started);
        for _ in 0..missing {
            last = last.max(self.next_download().await?.at);
        }
        Ok(last - started)
    }

    /// Uploads a file, or a new version of one, and waits until all peers hold it. Returns its id.
    pub(super) async fn put(
        &mut self,
        previous: Option<(&str, Version)>,
        upload: &Upload,
    ) -> Result<String, BenchError> {
        let file = send(&self.api, previous, upload).await?;
        self.wait_replicated([file.id.clone()].into(), Version(file.version)).await?;
        Ok(file.id)
    }

    /// Uploads a new version of a file. Returns the most bytes that any peer downloaded.
    pub(super) async fn update(&mut self, file: &str, previous: Version, bytes: &[u8]) -> Result<u64, BenchError> {
        let upload = Upload::new(self.dir(), bytes)?;
        let file = send(&self.api, Some((file, previous)), &upload).await?;
        Ok(self.wait_replicated([file.id].into(), Version(file.version)).await?.1)
    }

    fn peers(&self) -> usize {
        self.processes.len() - 1
    }

    fn cpu_us(&self) -> u64 {
        self.processes.iter().filter_map(Child::id).map(procfs::cpu_us).sum()
    }

    /// Waits until all peers have `version` of `files`. Returns the time of the last download and the size of the
    /// largest.
    async fn wait_replicated(
        &mut self,
        files: BTreeSet<String>,
        version: Version,
    ) -> Result<(Instant, u64), BenchError> {
        let (mut missing, mut last, mut most) = (files.len() * self.peers(), Instant::now(), 0);
        while missing > 0 {
            let download = self.next_download().await?;
            if files.contains(download.file.as_str()) && download.version == version {
                missing -= 1;
                last = download.at;
                most = most.max(download.fetched_bytes);
            }
        }
        Ok((last, most))
    }

    async fn next_download(&mut self) -> Result<Download, BenchError> {
        timeout(STALL_TIMEOUT, self.downloads.recv()).await.ok().flatten().ok_or(BenchError::NotHeld)
    }
}

async fn forward_downloads(mut log: Log, downloads: mpsc::Sender<Download>) {
    while let Ok(Some(line)) = log.next_line().await {
        if let Some(download) = parse_download(&line)
            && downloads.send(download).await.is_err()
        {
            break;
        }
    }
}

fn parse_download(line: &str) -> Option<Download> {
    let mut words = line.split_once(HOLDS)?.1.split_whitespace();
    let (file, version) = (words.next()?.parse().ok()?, words.next()?.strip_prefix('v')?.parse().ok()?);
    let fetched_bytes = words.find_map(|word| word.strip_prefix("fetched_bytes="))?.parse().ok()?;
    Some(Download { file, version, fetched_bytes, at: Instant::now() })
}

async fn send(api: &Rest, previous: Option<(&str, Version)>, upload: &Upload) -> Result<FileOut, BenchError> {
    let file = ReaderStream::with_capacity(tokio::fs::File::open(upload.path()).await?, READ_BUFFER_BYTES);
    api.upload(previous, Body::wrap_stream(file)).await
}
