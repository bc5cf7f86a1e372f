//! Copies layered blobs so that they share their packs in the copy too. All functions block.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use grapevine_base::private_file;
use grapevine_blob::listing::hashes_in;
use grapevine_blob::{Blob, directory};
use grapevine_tree::sparse;
use shared::wire::backup::Checksum;
use tracing::debug;

use crate::backup::copy::{Location, Writer};
use crate::backup::error::{BackupError, Damage};

/// A blob directory that is being filled. It should already have all of its plain blobs.
#[derive(Debug)]
pub(super) struct LayeredCopier<'a> {
    dir: Location,
    writer: &'a Writer,
    /// The path of each pack of the layered blobs in `dir`, by name.
    packs: HashMap<String, PathBuf>,
}

impl<'a> LayeredCopier<'a> {
    /// Trusts no pack that is already there: each copy is verified as a whole.
    pub(super) fn new(dir: Location, writer: &'a Writer) -> Self {
        let list = |dir: &Path| {
            let hashes = hashes_in(dir).map_err(io::Error::other)?.map_while(Result::ok);
            let entries = hashes.filter_map(|hash| fs::read_dir(directory::layered_path(dir, hash)).ok()).flatten();
            Ok(entries.filter_map(|entry| Some(entry.ok()?.path())).filter_map(|it| Some((name(&it)?, it))).collect())
        };
        Self { packs: dir.access(list).unwrap_or_default(), dir, writer }
    }

    /// Copies the blob at `source`, which was layered a moment ago. The copy is plain where that fails, as it does without hard links.
    pub(super) fn copy(
        &mut self,
        source: &Location,
        expected: Checksum,
    ) -> Result<Result<Checksum, Damage>, BackupError> {
        let target = self.dir.join(directory::layered_path(Path::new(""), expected.blake3));
        let failed = BackupError::write(&target.path);
        self.dir.access(|dir| directory::remove_blob(dir, expected.blake3)).map_err(&failed)?;
        let opened = source.access(|path| Ok(directory::open_path(path)?));
        let link = |blob: Blob| blob.as_plain().is_none().then(|| target.access(|path| self.link(&blob, path)));
        match opened.map(link).and_then(Option::transpose) {
            Ok(Some(packs)) if target.verify(expected).is_ok() => {
                self.packs.extend(packs);
                return Ok(Ok(expected));
            }
            Ok(_) => {}
            Err(error) => debug!(%error, "failed to share the packs of {}", source.path.display()),
        }
        target.access(directory::remove).map_err(&failed)?;
        self.writer.copy(source, &self.dir.join(expected.blake3.to_string()), Some(expected))
    }

    /// Builds the blob at `path`, and returns its packs.
    fn link(&self, blob: &Blob, path: &Path) -> io::Result<Vec<(String, PathBuf)>> {
        private_file::create_dir(path)?;
        let mut packs = Vec::new();
        for (pack, file) in blob.layout().packs().iter().zip(blob.packs()) {
            let target = path.join(&pack.name);
            // A plain blob is the pack that is named after its hash.
            let plain = Some(self.dir.path.join(&pack.name)).filter(|plain| plain.is_file());
            if let Some(known) = plain.as_ref().or(self.packs.get(&pack.name).filter(|known| known.exists())) {
                fs::hard_link(known, &target)?;
            } else {
                let copy = File::options().write(true).create_new(true).mode(0o600).open(&target)?;
                sparse::copy(file, 0..file.metadata()?.len(), &copy)?;
                copy.sync_all()?;
            }
            packs.push((pack.name.clone(), target));
        }
        private_file::write(&path.join(directory::LAYOUT_FILE), &blob.layout().encode(&[])).map(|()| packs)
    }
}

fn name(path: &Path) -> Option<String> {
    path.file_name()?.to_str().map(str::to_owned)
}
