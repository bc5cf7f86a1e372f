//! `grapevine pull`: downloads and verifies a named file or directory.

use std::fs::{self, File, Permissions};
use std::io::{self, Seek as _, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use grapevine_base::names::Name;
use grapevine_tree::TreeError;
use grapevine_tree::remove::remove_tree;
use grapevine_tree::unpack::Plan;
use shared::wire::deployment::Attributes;
use shared::wire::rest::FileOut;
use tempfile::{Builder, NamedTempFile};
use tokio::task::spawn_blocking;

use crate::publish::Session;
use crate::publish::error::PublishError;
use crate::publish::progress::Progress;
use crate::publish::push::STDIO;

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
    /// an existing file, whereas a directory requires a new or empty one.
    ///
    /// # Errors
    /// Fails if the version is not retained, the download fails or the destination is unusable.
    pub async fn pull(
        &self,
        name: &Name,
        version: Option<u64>,
        destination: Option<PathBuf>,
    ) -> Result<(FileOut, Pulled), PublishError> {
        let mut file = self.latest(name).await?;
        if let Some(version) = version {
            file = self.version(name, &file, version).await?;
        }
        let segment = name.last_segment().to_owned();
        let is_stream = destination.as_deref() == Some(Path::new(STDIO));
        let is_explicit = destination.is_some();
        let destination = destination.unwrap_or_else(|| PathBuf::from(&segment));
        let is_special = destination.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir());
        // On the destination's file system, so that a rename completes the download.
        let resolved = destination.canonicalize().unwrap_or_else(|_missing| destination.clone());
        let dir = match resolved.parent() {
            _ if is_stream || is_special => std::env::temp_dir(),
            _ if destination.is_dir() => destination.clone(),
            parent => Path::new(".").join(parent.unwrap_or(&destination)),
        };
        // Like any new file, the result has the permissions that the umask allows.
        let mode = Permissions::from_mode(if is_stream || is_special { 0o600 } else { 0o666 });
        let created = Builder::new().prefix(TEMP_PREFIX).permissions(mode).tempfile_in(&dir);
        let mut temp = created.map_err(|error| PublishError::Source(TreeError::io("write to", &dir)(error.kind())))?;
        self.download(&file, &mut temp).await?;
        temp.rewind().map_err(TreeError::io("read", &dir))?;
        if is_stream {
            return Ok((file, Pulled::Stream(temp.into_file())));
        }
        let save = move || save(temp, destination, is_explicit.then_some(&segment), is_special);
        Ok((file, Pulled::Saved(spawn_blocking(save).await??)))
    }

    /// Resumes after transient failures. Writes block, because the command has nothing else to do meanwhile.
    async fn download(&self, file: &FileOut, temp: &mut NamedTempFile) -> Result<(), PublishError> {
        let (mut hasher, mut progress, mut retry) = (blake3::Hasher::new(), Progress::new("downloading"), self.retry());
        let path = temp.path().to_owned();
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
                temp.rewind().map_err(TreeError::io("write", &path))?;
            }
            loop {
                match self.client.next_chunk(&mut response).await {
                    Ok(Some(chunk)) if hasher.count() + chunk.len() as u64 <= file.size_bytes => {
                        temp.write_all(&chunk).map_err(TreeError::io("write", &path))?;
                        progress.set_bytes(hasher.update(&chunk).count(), file.size_bytes);
                    }
                    Ok(None) if hasher.count() == file.size_bytes => break,
                    Ok(_) => return Err(PublishError::Corrupted),
                    Err(error) => {
                        // A resumed download that has advanced gets a new budget.
                        if start > 0 && hasher.count() > start {
                            retry = self.retry();
                        }
                        break retry.pause(error).await?;
                    }
                }
            }
        }
        if hasher.finalize().to_string() == file.content_hash { Ok(()) } else { Err(PublishError::Corrupted) }
    }
}

/// Moves or unpacks the download. A file goes inside an existing directory as `inner_name`, if given. Blocking.
fn save(
    mut temp: NamedTempFile,
    destination: PathBuf,
    inner_name: Option<&String>,
    is_special: bool,
) -> Result<PathBuf, PublishError> {
    if is_special {
        let copied = File::create(&destination).and_then(|mut out| io::copy(&mut temp, &mut out));
        return Ok(copied.map_err(TreeError::io("write", &destination)).map(|_bytes| destination.clone())?);
    }
    if shared::wire::directory::is_directory(&mut temp).map_err(TreeError::io("read", &destination))? {
        return unpack(&temp.into_file(), &destination).map(|()| destination);
    }
    let destination = match inner_name {
        Some(name) if destination.is_dir() => destination.join(name),
        _ => destination,
    };
    // A symlink stays, and its target is replaced.
    let target = destination.canonicalize().unwrap_or_else(|_missing| destination.clone());
    let failed = TreeError::io("write", &destination);
    if let Ok(replaced) = destination.metadata() {
        let mode = Permissions::from_mode(replaced.permissions().mode() & 0o777);
        temp.as_file().set_permissions(mode).map_err(&failed)?;
    }
    temp.as_file().sync_all().and_then(|()| temp.persist(&target).map_err(io::Error::from)).map_err(&failed)?;
    Ok(destination.clone())
}

fn unpack(archive: &File, destination: &Path) -> Result<(), PublishError> {
    let plan = Plan::new(archive, "".as_ref(), None, Attributes::default())?;
    if destination.symlink_metadata().is_ok() {
        if fs::read_dir(destination).is_ok_and(|mut entries| entries.next().is_none()) {
            return Ok(unpack_in_place(&plan, destination)?);
        }
        let problem = "exists and is not an empty directory; choose another destination";
        return Err(PublishError::Refused(format!("{} {problem}", destination.display())));
    }
    let parent = Path::new(".").join(destination.parent().unwrap_or(destination));
    let temp = Builder::new().prefix(TEMP_PREFIX).tempdir_in(&parent).map_err(TreeError::io("write to", &parent))?;
    plan.unpack(temp.path())?;
    fs::rename(&temp, destination).map_err(TreeError::io("create", destination))?;
    drop(temp.keep());
    Ok(())
}

/// Fills an existing empty directory, which keeps its mode. A failure leaves it empty.
fn unpack_in_place(plan: &Plan<'_>, dir: &Path) -> Result<(), TreeError> {
    let mode = dir.metadata().map_err(TreeError::io("read", dir))?.permissions();
    let unpacked = plan.unpack(dir);
    let restored = fs::set_permissions(dir, mode).map_err(TreeError::io("set the mode of", dir));
    for entry in fs::read_dir(dir).into_iter().flatten().flatten().filter(|_| unpacked.is_err()) {
        // The unpacking error is the one to report.
        drop(fs::remove_file(entry.path()).or_else(|_is_directory| remove_tree(&entry.path())));
    }
    unpacked.and(restored)
}
