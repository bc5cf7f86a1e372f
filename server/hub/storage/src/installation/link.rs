//! The file that ties a data directory to a shared database. It keeps a host from starting without that database, and
//! lets `grapevine user` and `grapevine token` find it.

use std::path::Path;
use std::{fs, io};

use grapevine_base::{private_file, text};
use shared::wire::installation::Link;

use crate::installation::SetupError;

pub const FILE: &str = "database.json";

/// Reads the link in the data directory `dir`, if there is one. Performs blocking I/O.
pub fn read(dir: &Path) -> Result<Option<Link>, SetupError> {
    let path = dir.join(FILE);
    match fs::read(&path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        // The parser's message could quote the password.
        read => read
            .and_then(|bytes| text::parse_json(&bytes).map_err(|_syntax| io::Error::other("the file is malformed")))
            .map(Some)
            .map_err(|error| SetupError::File(path, error)),
    }
}

/// Writes the link unless it is unchanged. Performs blocking I/O.
pub fn write(dir: &Path, link: &Link) -> Result<(), SetupError> {
    if read(dir)?.as_ref() == Some(link) {
        return Ok(());
    }
    let path = dir.join(FILE);
    let json = serde_json::to_vec_pretty(link).map_err(io::Error::from);
    json.and_then(|json| private_file::write(&path, &json)).map_err(|error| SetupError::File(path, error))
}
