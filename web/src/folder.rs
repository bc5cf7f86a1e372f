//! A folder that the user dropped or picked. The code that reads it, and searches files for keys, is a lazily loaded WASM module.
#![cfg_attr(not(debug_assertions), expect(clippy::unnecessary_wraps, reason = "`wasm_split` adds the load error"))]

mod archive;
mod keys;

use std::pin::Pin;
use std::rc::Rc;

use dashboard::api::RestError;
use dashboard::archive::Remarks;
use grapevine_control::secrets::{Reason, Secret, has_secret_name};
use js_sys::Reflect;
use shared::wire::names::EntryOut;
use wasm_bindgen::JsValue;
use wasm_split_helpers::SplitLoaderError;
use web_sys::{File, FileSystemDirectoryEntry};

const NOT_LOADED: &str = "Failed to load the code that reads files. Reload the page and try again.";

#[derive(Debug)]
pub enum Folder {
    Dropped(FileSystemDirectoryEntry),
    /// The files of a `webkitdirectory` input, which omits empty directories.
    Picked(Vec<File>),
}

type Pending<T> = Pin<Box<dyn Future<Output = T>>>;
/// A directory archive, or an error message.
type Packed = Result<(File, Remarks), String>;

/// Receives the number of files that have been read.
pub(crate) type Progress = Box<dyn Fn(u64)>;

struct Reader {
    pack: fn(Rc<Folder>, Vec<EntryOut>, Progress) -> Pending<Packed>,
    has_key: fn(File) -> Pending<bool>,
}

const READER: Reader = Reader {
    pack: |folder, latest, progress| Box::pin(archive::pack(folder, latest, progress)),
    has_key: |file| Box::pin(keys::search(file)),
};

impl Folder {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Dropped(root) => root.name(),
            Self::Picked(files) => files.iter().flat_map(picked_path).next().unwrap_or_default(),
        }
    }

    /// Builds an archive with the folder's name. `latest` lists the version that it replaces, if any.
    pub(crate) async fn pack(self: Rc<Self>, latest: Vec<EntryOut>, progress: Progress) -> Packed {
        let Ok(reader) = reader().await else { return Err(NOT_LOADED.to_owned()) };
        (reader.pack)(self, latest, progress).await
    }
}

/// Returns the secret that a single file is, if any. `name` is the one under which it is published.
pub(crate) async fn secret(file: &File, name: &str) -> Result<Option<Secret>, RestError> {
    let Ok(reader) = reader().await else { return Err(RestError::Browser(NOT_LOADED.to_owned())) };
    let path = file.name();
    Ok(if (reader.has_key)(file.clone()).await {
        Some(Secret { path, reason: Reason::PrivateKey })
    } else {
        (has_secret_name(&path) || has_secret_name(name)).then_some(Secret { path, reason: Reason::Name })
    })
}

/// Returns the components of a picked file's path, beginning with the folder's name.
fn picked_path(file: &File) -> Vec<String> {
    property(file, "webkitRelativePath").split('/').map(str::to_owned).collect()
}

fn property(object: &JsValue, name: &str) -> String {
    Reflect::get(object, &name.into()).ok().and_then(|value| value.as_string()).unwrap_or_default()
}

#[cfg(not(debug_assertions))]
#[wasm_split_helpers::wasm_split(operate, fallible)]
fn reader() -> Result<Reader, SplitLoaderError> {
    Ok(READER)
}

/// Debug builds are not split into modules.
#[cfg(debug_assertions)]
fn reader() -> impl Future<Output = Result<Reader, SplitLoaderError>> {
    std::future::ready(Ok(READER))
}
