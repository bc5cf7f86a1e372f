//! A folder that the user dropped or picked. The code that reads it is a lazily loaded WASM module.
#![cfg_attr(not(debug_assertions), expect(clippy::unnecessary_wraps, reason = "`wasm_split` adds the load error"))]

mod archive;

use std::pin::Pin;

use wasm_split_helpers::SplitLoaderError;
use web_sys::{File, FileSystemDirectoryEntry};

#[derive(Debug)]
pub enum Folder {
    Dropped(FileSystemDirectoryEntry),
    /// The files of a `webkitdirectory` input, which omits empty directories.
    Picked(Vec<File>),
}

type Packer = fn(Folder) -> Pin<Box<dyn Future<Output = Result<File, String>>>>;

impl Folder {
    /// Returns a directory archive with the folder's name, or an error message.
    pub(crate) async fn pack(self) -> Result<File, String> {
        let Ok(pack) = packer().await else {
            return Err("Failed to load the code that reads folders. Reload the page and try again.".to_owned());
        };
        pack(self).await
    }
}

#[cfg(not(debug_assertions))]
#[wasm_split_helpers::wasm_split(folder, fallible)]
fn packer() -> Result<Packer, SplitLoaderError> {
    Ok(|folder| Box::pin(archive::pack(folder)))
}

/// Debug builds are not split into modules.
#[cfg(debug_assertions)]
fn packer() -> impl Future<Output = Result<Packer, SplitLoaderError>> {
    std::future::ready(Ok::<Packer, _>(|folder| Box::pin(archive::pack(folder))))
}
