//! Reads a folder's entries and builds its archive. Their content enters WASM memory only to be searched for keys.

use std::collections::BTreeSet;
use std::rc::Rc;

use dashboard::archive::{Piece, Remarks, Tree};
use gloo_timers::future::TimeoutFuture;
use grapevine_control::secrets::is_searched;
use js_sys::{Array, Promise, Uint8Array};
use shared::format::printable;
use shared::wire::directory::{DirectoryError, MAX_DEPTH};
use shared::wire::names::EntryOut;
use wasm_bindgen::{JsCast, JsValue};
use wasm_bindgen_futures::JsFuture;
use web_sys::{File, FileSystemDirectoryEntry, FileSystemDirectoryReader, FileSystemEntry, FileSystemFileEntry};

use super::{Folder, Packed, Progress, keys, picked_path, property};
use crate::rest::upload::byte_count;

/// The archive has a copy of each file up to this size, and refers to the others. The time that a browser takes to send it
/// grows faster than the number of references.
const MAX_COPIED_BYTES: u64 = 64 << 10;
const MAX_COPIES_BYTES: u64 = 256 << 20;
/// Number of files that are read at once.
const BATCH_FILES: u64 = 100;

/// A folder's entries so far. The content of a file is a promise of its bytes, or of the file itself.
struct Entries {
    tree: Tree<Promise>,
    files: u64,
    copied_bytes: u64,
    /// The files of the current batch that await the search for keys, with their bytes.
    unsearched: Vec<(String, Promise)>,
    keys: BTreeSet<String>,
    progress: Progress,
}

impl Entries {
    async fn add_file(&mut self, path: Vec<String>, file: &File) -> Result<(), Reason> {
        if self.tree.omits(&path) {
            return Ok(());
        }

        let size = byte_count(file.size());
        let is_copied = size <= MAX_COPIED_BYTES && self.copied_bytes < MAX_COPIES_BYTES;
        let content = if is_copied { file.array_buffer() } else { Promise::resolve(&JsValue::from(file)) };
        self.copied_bytes += if is_copied { size } else { 0 };
        let joined = path.join("/");
        if is_searched(&joined, size) {
            self.unsearched.push((joined, if is_copied { content.clone() } else { file.array_buffer() }));
        }

        self.files += 1;
        if self.files.is_multiple_of(BATCH_FILES) {
            (self.progress)(self.files);
            self.search().await;
            // Lets the page draw. A failure is reported with those of the other files.
            drop(JsFuture::from(content.clone()).await);
            // A hidden browser tab delays each timer by a second.
            if !leptos::prelude::document().hidden() {
                TimeoutFuture::new(0).await;
            }
        }
        Ok(self.tree.add(path, Some((size, content)))?)
    }

    async fn search(&mut self) {
        for (path, buffer) in std::mem::take(&mut self.unsearched) {
            self.keys.extend(keys::search_buffer(buffer).await.then_some(path));
        }
    }
}

/// Why a folder cannot be published.
struct Reason(String);

impl From<DirectoryError> for Reason {
    fn from(error: DirectoryError) -> Self {
        Self(error.to_string())
    }
}

impl Reason {
    fn unreadable(path: &str, error: &JsValue) -> Self {
        Self(format!("failed to read {path}: {}", property(error, "message")))
    }
}

pub(super) async fn pack(folder: Rc<Folder>, latest: Vec<EntryOut>, progress: Progress) -> Packed {
    let name = folder.name();
    let mut entries = Entries {
        tree: Tree::default(),
        files: 0,
        copied_bytes: 0,
        unsearched: Vec::new(),
        keys: BTreeSet::new(),
        progress,
    };
    let packed = async {
        match &*folder {
            Folder::Dropped(root) => walk(root.clone(), &mut entries).await?,
            Folder::Picked(files) => {
                for file in files {
                    entries.add_file(picked_path(file).into_iter().skip(1).collect(), file).await?;
                }
            }
        }
        entries.search().await;
        assemble(entries, &latest, &name).await
    };
    packed.await.map_err(|Reason(reason)| printable(&format!("Could not publish {name}: {reason}")))
}

async fn walk(root: FileSystemDirectoryEntry, entries: &mut Entries) -> Result<(), Reason> {
    let mut pending = vec![(Vec::new(), root)];
    while let Some((parent, directory)) = pending.pop() {
        let reader = directory.create_reader();
        // Chromium returns at most 100 entries per call.
        loop {
            let batch =
                next_batch(&reader).await.map_err(|error| Reason::unreadable(&directory.full_path(), &error))?;
            if batch.length() == 0 {
                break;
            }
            for entry in batch.iter().map(FileSystemEntry::unchecked_from_js) {
                let path = [&parent[..], &[entry.name()]].concat();
                if entries.tree.omits(&path) {
                    continue;
                }
                if entry.is_directory() {
                    entries.tree.add(path.clone(), None)?;
                    // A browser may follow a symlink loop. `Tree::write` refuses the entry at which this stops.
                    pending.extend((path.len() <= MAX_DEPTH).then(|| (path, entry.unchecked_into())));
                } else {
                    let file = open(entry.unchecked_ref()).await;
                    let file = file.map_err(|error| Reason::unreadable(&entry.full_path(), &error))?;
                    entries.add_file(path, &file).await?;
                }
            }
        }
    }
    Ok(())
}

async fn next_batch(reader: &FileSystemDirectoryReader) -> Result<Array, JsValue> {
    let batch = Promise::new(&mut |resolve, reject| {
        if let Err(error) = reader.read_entries_with_callback_and_callback(&resolve, &reject) {
            drop(reject.call1(&JsValue::NULL, &error));
        }
    });
    Ok(JsFuture::from(batch).await?.unchecked_into())
}

async fn open(entry: &FileSystemFileEntry) -> Result<File, JsValue> {
    let file = Promise::new(&mut |resolve, reject| entry.file_with_callback_and_callback(&resolve, &reject));
    Ok(JsFuture::from(file).await?.unchecked_into())
}

async fn assemble(
    Entries { mut tree, keys, .. }: Entries,
    latest: &[EntryOut],
    name: &str,
) -> Result<(File, Remarks), Reason> {
    if tree.is_empty() {
        return Err(Reason("the folder is empty".to_owned()));
    }
    let remarks = tree.inherit(latest, &keys);
    let pieces = Array::new();
    tree.write(|piece| {
        pieces.push(&match piece {
            Piece::Bytes(bytes) => Uint8Array::from(bytes).into(),
            Piece::Content(file) => file.into(),
        });
    })?;
    let pieces = JsFuture::from(Promise::all(&pieces)).await.map_err(|error| Reason::unreadable(name, &error))?;
    let archive = File::new_with_blob_sequence(&pieces, name).map_err(|error| Reason::unreadable(name, &error))?;
    Ok((archive, remarks))
}
