//! `grapevine pull`: downloads and verifies a named file or directory.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::names::Name;
use grapevine_tree::TreeError;
use rustix::fs::{fstat, stat};
use shared::wire::directory::is_directory;
use shared::wire::rest::FileOut;
use tokio_util::sync::CancellationToken;

use crate::progress::Progress;
use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::publish::push::STDIO;

mod directory;
mod file;

const TEMP_PREFIX: &str = ".grapevine-pull";

/// A verified download.
#[derive(Debug)]
pub enum Pulled {
    /// The content is at this path.
    Saved(PathBuf),
    /// The content, for standard output.
    Stream(File),
}

impl Session {
    /// Downloads a version, by default the latest. `destination` defaults to the name's last segment. A file replaces
    /// an existing file, whereas a directory requires a new or empty one. Cleans up and fails once `stop` completes.
    ///
    /// The download has no name on disk, so the process may die at any time until it is saved. `stop` is first polled
    /// then, and can install signal handlers without making a blocked write to a pipe uninterruptible.
    pub async fn fetch(
        &self,
        name: &Name,
        version: Option<u64>,
        destination: Option<PathBuf>,
        stop: impl Future<Output = ()>,
    ) -> Result<(FileOut, Pulled), PublishError> {
        let mut file = self.latest(name).await?;
        if let Some(version) = version {
            file = self.version(name, &file, version).await?;
        }
        let inner_name = destination.is_some().then(|| name.last_segment());
        let destination = destination.unwrap_or_else(|| PathBuf::from(name.last_segment()));
        let is_stream = inner_name.is_some() && is_stdout(&destination);
        // On the destination's file system, so that a link completes the download.
        let dir = match destination.canonicalize() {
            _ if is_stream || file::is_fixed(&destination) => std::env::temp_dir(),
            Ok(resolved) if resolved.is_dir() => destination.clone(),
            resolved => parent(resolved.as_ref().unwrap_or(&destination)),
        };
        let created = tempfile::tempfile_in(&dir);
        let mut content =
            created.map_err(|error| PublishError::Source(TreeError::io("write to", &dir)(error.kind())))?;
        self.download(&file, &mut content, &dir).await?;
        content.rewind().map_err(TreeError::io("read the download in", &dir))?;
        if is_stream {
            return Ok((file, Pulled::Stream(content)));
        }
        let is_confidential = self.client.readers(&file.id).await?.is_some();
        Ok((file, Pulled::Saved(save(content, destination, inner_name, is_confidential, stop).await?)))
    }

    /// Resumes after transient failures. Writes block, because the command has nothing else to do meanwhile.
    async fn download(&self, file: &FileOut, temp: &mut File, dir: &Path) -> Result<(), PublishError> {
        let mut hasher = blake3::Hasher::new();
        let mut progress = Progress::new("downloading");
        let mut retry = self.client.retry();
        while hasher.count() < file.size_bytes {
            let (mut response, start) = match self.client.download(file, hasher.count()).await {
                Ok(started) => started,
                Err(error) => {
                    retry.pause(error).await?;
                    continue;
                }
            };
            if start == 0 {
                hasher.reset();
                temp.rewind().map_err(TreeError::io("write to", dir))?;
            }
            loop {
                match self.client.next_chunk(&mut response).await {
                    Ok(Some(chunk)) if hasher.count() + chunk.len() as u64 <= file.size_bytes => {
                        temp.write_all(&chunk).map_err(TreeError::io("write to", dir))?;
                        progress.set_bytes(hasher.update(&chunk).count(), file.size_bytes);
                    }
                    Ok(None) if hasher.count() == file.size_bytes => break,
                    Ok(_) => return Err(PublishError::Corrupted),
                    Err(error) => {
                        // A resumed download that has advanced gets a new budget.
                        if start > 0 && hasher.count() > start {
                            retry = self.client.retry();
                        }
                        break retry.pause(error).await?;
                    }
                }
            }
        }
        if hasher.finalize().to_string() == file.content_hash { Ok(()) } else { Err(PublishError::Corrupted) }
    }
}

/// Returns whether `destination` is `-`, or a link to standard output such as `/dev/stdout`.
pub fn is_stdout(destination: &Path) -> bool {
    let identity = |found: rustix::fs::Stat| (found.st_dev, found.st_ino);
    let is_same_file = || stat(destination).is_ok_and(|found| fstat(io::stdout()).map(identity) == Ok(identity(found)));
    destination == Path::new(STDIO) || (destination.is_symlink() && is_same_file())
}

/// Saves or unpacks the download, and returns its path. A file goes inside an existing directory as `inner_name`.
async fn save(
    content: File,
    destination: PathBuf,
    inner_name: Option<&str>,
    is_confidential: bool,
    stop: impl Future<Output = ()>,
) -> Result<PathBuf, PublishError> {
    let is_archive = is_directory(&mut &content).map_err(TreeError::io("read the download for", &destination))?;
    let destination = match inner_name {
        Some(name) if !is_archive && destination.is_dir() => destination.join(name),
        _ => destination,
    };
    let is_fixed = file::is_fixed(&destination);
    if is_fixed && !destination.is_file() {
        return spawn_blocking(move || file::overwrite(&content, &destination).map(|()| destination)).await?;
    }
    if !is_archive && destination.is_dir() {
        return Err(PublishError::Refused(format!(
            "{} is a directory; choose another destination",
            destination.display()
        )));
    }
    let content = Arc::new(content);
    let token = CancellationToken::new();
    let work = {
        let content = Arc::clone(&content);
        let token = token.clone();
        move || {
            match (is_archive, is_fixed) {
                (true, _) => directory::unpack(&content, &destination, is_confidential, &token)?,
                // Stopping would leave a part of the content.
                (false, true) => file::overwrite(&content, &destination)?,
                (false, false) => file::replace(&content, &destination, is_confidential, &token)?,
            }
            Ok(destination)
        }
    };
    let mut saving = pin!(async { spawn_blocking(work).await? });
    tokio::select! {
        biased;
        () = stop => token.cancel(),
        saved = &mut saving => return saved,
    }
    if is_archive {
        // Unpacking fails at its next read. If truncating fails, it stops at the end instead.
        drop(content.set_len(0));
    }
    saving.await
}

fn check_stop(stop: &CancellationToken, destination: &Path) -> Result<(), TreeError> {
    if stop.is_cancelled() { Err(TreeError::io("save", destination)(io::ErrorKind::Interrupted)) } else { Ok(()) }
}

/// Returns the directory that contains `path`, which is `.` for a bare name.
fn parent(path: &Path) -> PathBuf {
    Path::new(".").join(path.parent().unwrap_or(path))
}
