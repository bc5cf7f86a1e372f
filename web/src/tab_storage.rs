//! What a browser tab remembers over a reload. Signing in clears it.

use web_sys::Storage;

pub(crate) fn get(key: &str) -> Option<String> {
    storage()?.get_item(key).ok()?
}

/// Returns whether the browser has stored the value.
pub(crate) fn set(key: &str, value: &str) -> bool {
    storage().is_some_and(|storage| storage.set_item(key, value).is_ok())
}

fn storage() -> Option<Storage> {
    web_sys::window()?.session_storage().ok()?
}
