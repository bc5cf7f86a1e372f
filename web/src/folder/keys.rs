//! Searches a file for a private key before it is uploaded.

use grapevine_control::publish_rules::KeySearch;
use js_sys::Uint8Array;
use wasm_bindgen_futures::JsFuture;
use web_sys::File;

const STEP_BYTES: u32 = 4 << 20;
/// Bounds the delay before an upload starts.
const MAX_SEARCHED_BYTES: u32 = 256 << 20;

/// A file that cannot be read has no key. Its upload reports the error.
pub(super) async fn search(file: File) -> bool {
    let mut search = KeySearch::default();
    let starts = (0..MAX_SEARCHED_BYTES).step_by(STEP_BYTES as usize).map(f64::from);
    for start in starts.take_while(|start| *start < file.size()) {
        let Ok(slice) = file.slice_with_f64_and_f64(start, start + f64::from(STEP_BYTES)) else { break };
        let Ok(buffer) = JsFuture::from(slice.array_buffer()).await else { break };
        search.feed(&Uint8Array::new(&buffer).to_vec());
    }
    search.is_found()
}
