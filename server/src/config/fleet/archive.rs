//! Reads a fleet configuration from a server's stored directory, without unpacking it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use grapevine_api::fleet_preview::{Archive, PreviewError};
use grapevine_deploy::deploy::definitions::Definitions;
use grapevine_deploy::deploy::service::Service;
use shared::content::tree_index::Listed;
use shared::wire::directory::{DirectoryError, Kind};
use shared::wire::labels::Labels;

use super::{
    Document, Machine, NO_DIRECTORY, NO_FILE, check_file, decode, define, describe_misplaced, has_deployments,
    is_hidden, is_toml, may_be_misplaced, parse_document,
};
use crate::args::deploy;
use crate::config::file;

// These limits are below a machine's, because a server keeps all files parsed, within one request's share of memory.
const MAX_FILES: usize = 1000;
const MAX_BYTES: u64 = 1 << 20;
const MAX_ITEMS: usize = 10_000;

/// The parsed files of one version. The default defines nothing.
#[derive(Default)]
pub(super) struct Configuration {
    documents: Vec<Result<Document, String>>,
    pub(super) misplaced: Option<String>,
}

impl Configuration {
    /// `archive` is `None` for a single file. Blocking.
    pub(super) fn read(archive: Option<Archive>) -> Result<Self, PreviewError> {
        let Some(mut archive) = archive else {
            return Ok(Self { documents: vec![Err(NO_DIRECTORY.to_owned())], misplaced: None });
        };
        let mut documents = Vec::new();
        let mut misplaced = None;
        let mut total_bytes = 0;
        let mut items = 0;

        while let Some(listed) = archive.next_entry()? {
            let name = Path::new(OsStr::from_bytes(&listed.entry.path));
            let size_bytes = if let Kind::File { size_bytes } = listed.entry.kind { Some(size_bytes) } else { None };
            if !is_read(name) {
                if misplaced.is_none() {
                    misplaced = describe_if_misplaced(&archive, &listed)?;
                }
                continue;
            }

            require(documents.len() < MAX_FILES, "with more than 1,000 *.toml files")?;
            if let Err(problem) = check_file(name, size_bytes) {
                documents.push(Err(problem));
                continue;
            }
            total_bytes += listed.entry.size_bytes();
            require(total_bytes <= MAX_BYTES, "with more than 1 MiB of *.toml files")?;

            let text = decode(name, Ok(archive.read(&listed)?));
            items += text.as_ref().map_or(0, |text| file::item_offsets(text).count());
            require(items <= MAX_ITEMS, "with more than 10,000 keys and values")?;
            documents.push(text.and_then(|text| parse_document(name, &text)));
        }

        if documents.is_empty() {
            documents.push(Err(NO_FILE.to_owned()));
        }
        Ok(Self { documents, misplaced })
    }

    pub(super) fn define(&self, machine: Machine<'_>, local: Vec<Arc<Service>>) -> Definitions {
        define(self.documents.iter().map(|document| document.as_ref().map_err(String::clone)), machine, local)
    }

    /// Returns the place of each table's `labels`, with its [`deploy::selectors`].
    pub(super) fn selectors(&self) -> impl Iterator<Item = (String, [Option<Labels>; 2])> {
        self.documents.iter().flatten().flat_map(|Document { name, tables, lines }| {
            tables
                .iter()
                .map(|(key, table)| (lines.place(name, lines.blamed(key, "labels:")), deploy::selectors(table)))
        })
    }
}

/// Describes the first file whose deployments would not be read. Blocking.
pub(super) fn find_misplaced(mut archive: Archive) -> Result<Option<String>, DirectoryError> {
    while let Some(listed) = archive.next_entry()? {
        if let Some(problem) = describe_if_misplaced(&archive, &listed)? {
            return Ok(Some(problem));
        }
    }
    Ok(None)
}

fn describe_if_misplaced(archive: &Archive, listed: &Listed) -> Result<Option<String>, DirectoryError> {
    let name = Path::new(OsStr::from_bytes(&listed.entry.path));
    let Kind::File { size_bytes } = listed.entry.kind else { return Ok(None) };
    let is_suspect = !is_read(name) && !name.iter().any(is_hidden) && may_be_misplaced(name, size_bytes);
    Ok((is_suspect && has_deployments(&archive.read(listed)?)).then(|| describe_misplaced(name)))
}

fn is_read(name: &Path) -> bool {
    is_toml(name) && name.iter().count() == 1 && !is_hidden(name.as_os_str())
}

fn require(is_within_limit: bool, excess: &'static str) -> Result<(), PreviewError> {
    if is_within_limit { Ok(()) } else { Err(PreviewError::TooLarge(excess)) }
}
