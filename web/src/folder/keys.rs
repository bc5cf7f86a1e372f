//! Searches a file for a private key before it is uploaded.

use grapevine_control::secrets::{has_private_key, is_searched};
use js_sys::{Promise, Uint8Array};
use wasm_bindgen_futures::JsFuture;
use web_sys::File;

use crate::rest::upload::byte_count;

pub(super) async fn search(file: File) -> bool {
    is_searched("", byte_count(file.size())) && search_buffer(file.array_buffer()).await
}

/// A file that cannot be read has no key. Its upload reports the error.
pub(super) async fn search_buffer(buffer: Promise) -> bool {
    JsFuture::from(buffer).await.is_ok_and(|buffer| has_private_key(&Uint8Array::new(&buffer).to_vec()))
}
