//! Reads a folder's entries and builds its archive. The archive refers to the files, so their content never enters WASM
//! memory.

use std::rc::Rc;

use dashboard::archive::{Piece, Remarks, Tree};
use js_sys::{Array, Promise, Uint8Array};
use shared::format::printable;
use shared::wire::directory::{DirectoryError, MAX_DEPTH};
use shared::wire::names::EntryOut;
use wasm_bindgen::{JsCast, JsValue};
use wasm_bindgen_futures::JsFuture;
use web_sys::{File, FileSystemDirectoryEntry, FileSystemDirectoryReader, FileSystemEntry, FileSystemFileEntry};

use super::{Folder, Packed, picked_path, property};
use crate::rest::upload::byte_count;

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

pub(super) async fn pack(folder: Rc<Folder>, latest: Vec<EntryOut>) -> Packed {
    let name = folder.name();
    let tree = match &*folder {
        Folder::Dropped(root) => walk(root.clone()).await,
        Folder::Picked(files) => arrange(files),
    };
    tree.and_then(|tree| assemble(tree, &latest, &name))
        .map_err(|Reason(reason)| printable(&format!("Could not publish {name}: {reason}")))
}

async fn walk(root: FileSystemDirectoryEntry) -> Result<Tree<File>, Reason> {
    let (mut tree, mut pending) = (Tree::default(), vec![(Vec::new(), root)]);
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
                if entry.is_directory() {
                    tree.add(path.clone(), None)?;
                    // A browser may follow a symlink loop. `Tree::write` refuses the entry at which this stops.
                    pending.extend((path.len() <= MAX_DEPTH).then(|| (path, entry.unchecked_into())));
                } else {
                    let file = open(entry.unchecked_ref()).await;
                    let file = file.map_err(|error| Reason::unreadable(&entry.full_path(), &error))?;
                    tree.add(path, Some((byte_count(file.size()), file)))?;
                }
            }
        }
    }
    Ok(tree)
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

fn arrange(files: &[File]) -> Result<Tree<File>, Reason> {
    let mut tree = Tree::default();
    for file in files {
        tree.add(picked_path(file).into_iter().skip(1).collect(), Some((byte_count(file.size()), file.clone())))?;
    }
    Ok(tree)
}

fn assemble(mut tree: Tree<File>, latest: &[EntryOut], name: &str) -> Result<(File, Remarks), Reason> {
    if tree.is_empty() {
        return Err(Reason("the folder is empty".to_owned()));
    }
    let remarks = tree.inherit(latest);
    let pieces = Array::new();
    tree.write(|piece| {
        pieces.push(&match piece {
            Piece::Bytes(bytes) => Uint8Array::from(bytes).into(),
            Piece::Content(file) => file.into(),
        });
    })?;
    let archive = File::new_with_blob_sequence(&pieces, name).map_err(|error| Reason::unreadable(name, &error))?;
    Ok((archive, remarks))
}
