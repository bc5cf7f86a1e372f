//! Server URLs, derived from the dashboard's own URL so that a proxy can mount the server under any path.

/// Returns the API's base URL, without a trailing slash.
pub fn api() -> String {
    let document = web_sys::window().and_then(|window| window.document());
    let page = document.and_then(|document| document.base_uri().ok().flatten());
    page.and_then(|page| dashboard::api::base_url(&page)).unwrap_or_else(|| "..".to_owned())
}

/// Returns the WebSocket URL of the event stream.
pub fn stream() -> String {
    format!("{}/ws", api().replacen("http", "ws", 1))
}

/// Returns the decoded URL fragment, including the `#`.
pub fn fragment() -> String {
    let hash = web_sys::window().and_then(|window| window.location().hash().ok()).unwrap_or_default();
    js_sys::decode_uri_component(&hash).map_or(hash, Into::into)
}
