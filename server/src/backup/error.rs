//! Errors of backup and restore, and reports of damaged files.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use grapevine_base::hint::quote;
use grapevine_base::identity::KeyError;
use grapevine_sqlite::DbError;
use shared::format::{counted, printable};
use shared::ids::PeerId;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{0} is not a server's data directory, or does not exist; set --data-dir. Standalone peers need no backup")]
    NotAServer(PathBuf),
    #[error("the backup directory {0} and the data directory {1} must not contain each other")]
    Nested(PathBuf, PathBuf),
    #[error("{0} contains other files; choose a new or empty directory for the backup")]
    Foreign(PathBuf),
    #[error("{0} holds a backup of another server, {short}; choose another directory", short = .1.short())]
    OtherServer(PathBuf, PeerId),
    #[error("the server lacks {1} that the backup in {0} has; keep that backup, and choose a new directory")]
    Behind(PathBuf, &'static str),
    #[error("the accounts file {0} is missing; put it back from a backup, or run `grapevine user remove-all`")]
    AccountsMissing(PathBuf),
    #[error("{0} was restored, and its server has not finished recovering; back it up afterwards")]
    Recovering(PathBuf),
    #[error("another backup, verification or restore is using {0}")]
    InUse(PathBuf),
    #[error("{0} holds no complete backup: backup.json is missing. Name the directory that `grapevine backup` wrote")]
    Incomplete(PathBuf),
    #[error(
        "the manifest {0} is damaged ({1}); write new backups to another directory. To use this one, copy `contents` and the files in `state-N` \
         into an empty data directory, and run `grapevine fsck` there"
    )]
    Manifest(PathBuf, String),
    #[error("the manifest of the earlier state {0} is damaged ({1})")]
    EarlierManifest(u64, String),
    #[error("{0} has no state {1}; list its states with `grapevine backup --verify {dir}`", dir = quote(&.0.to_string_lossy()))]
    NoState(PathBuf, u64),
    #[error("{0} has backup format {1}, which needs a newer release of Grapevine")]
    Newer(PathBuf, u32),
    #[error("{0} is not empty, and restore never overwrites; move it aside or choose another --data-dir")]
    NotEmpty(PathBuf),
    #[error("nothing was restored, because the backup has {}; {}", counted(damage.len() as u64, "damaged file"),
        if *is_skippable { "pass --skip-damaged to restore the rest" } else { "use another backup" })]
    Damaged { damage: Vec<Damage>, is_skippable: bool },
    #[error("a restore into {0} did not finish; empty the directory and run `grapevine restore` again")]
    Unfinished(PathBuf),
    #[error("{0} is missing, although the restored backup had accounts; restore the backup again")]
    NoAccounts(PathBuf),
    #[error("{0} is a file, not a directory. For a CA backup, use `grapevine cluster backup` or `cluster restore`")]
    IsAFile(PathBuf),
    #[error("{0} is a backup; check it with `grapevine backup --verify {dir}`", dir = quote(&.0.to_string_lossy()))]
    IsABackup(PathBuf),
    #[error("cannot use {0} as a directory")]
    Unusable(PathBuf, #[source] io::Error),
    #[error("failed to read {0}")]
    Read(PathBuf, #[source] io::Error),
    #[error("failed to write {0}")]
    Write(PathBuf, #[source] io::Error),
    #[error("failed to copy the database {0}")]
    Database(PathBuf, #[source] DbError),
    #[error(transparent)]
    Key(#[from] KeyError),
}

impl BackupError {
    /// Returns whether the input was refused, as opposed to an operation having failed.
    pub(crate) fn is_refusal(&self) -> bool {
        !matches!(self, Self::Read(..) | Self::Write(..) | Self::Database(..))
    }

    pub(crate) fn unusable(path: &Path, error: io::Error) -> Self {
        let is_file = matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory);
        if is_file && path.is_file() { Self::IsAFile(path.to_owned()) } else { Self::Unusable(path.to_owned(), error) }
    }

    pub(super) fn read(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Read(path.to_owned(), error)
    }

    pub(super) fn write(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Write(path.to_owned(), error)
    }
}

/// A file that is missing, unreadable or different from its checksum.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Damage {
    pub path: PathBuf,
    pub problem: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", printable(&self.path.to_string_lossy()), self.problem)
    }
}
