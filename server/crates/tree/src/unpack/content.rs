//! The entries of a blob, whether it is a directory archive or a single file.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;

use shared::wire::deployment::Attributes;
use shared::wire::directory::{self, DirectoryError, Entry, Kind};

use crate::error::TreeError;

const DEFAULT_FILE_MODE: u32 = 0o644;

#[derive(Debug)]
pub struct Content<'a> {
    pub(super) blob: &'a File,
    pub(super) attributes: Attributes,
    /// The only entry, unless the blob is a directory archive.
    pub(super) single: Option<Entry>,
}

impl<'a> Content<'a> {
    /// A blob that is not a directory archive becomes the file `file_name`.
    ///
    /// # Errors
    /// Fails if the blob is unreadable.
    pub fn new(blob: &'a File, file_name: &OsStr, attributes: Attributes) -> Result<Self, TreeError> {
        if directory::is_directory(&mut &*blob).map_err(DirectoryError::Io)? {
            return Ok(Self { blob, attributes, single: None });
        }
        let kind = Kind::File { size_bytes: blob.metadata().map_err(DirectoryError::Io)?.len() };
        let mode = attributes.mode.unwrap_or(DEFAULT_FILE_MODE);
        Ok(Self { blob, attributes, single: Some(Entry { path: file_name.as_bytes().to_vec(), mode, kind }) })
    }

    /// Passes each entry, with the offset of its data, to `visit`.
    pub(super) fn visit(&self, mut visit: impl FnMut(&Entry, u64) -> Result<(), TreeError>) -> Result<(), TreeError> {
        match &self.single {
            Some(entry) => visit(entry, 0),
            None => directory::read(self.blob, visit).map(drop),
        }
    }
}
