//! Uploads through `XMLHttpRequest`, the only browser API that reports upload progress.

use dashboard::api::{RestError, response_error};
use dashboard::json;
use shared::ids::{UserId, Version};
use shared::wire::rest::{FileOut, USER_HEADER};
use wasm_bindgen::prelude::Closure;
use wasm_bindgen::{JsCast, JsValue};
use web_sys::{Blob, File, ProgressEvent, XmlHttpRequest};

use crate::rest::file_path;
use crate::server_url;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Creates a file. Retries with the same key create no duplicates.
    New {
        /// The `Idempotency-Key` header.
        key: String,
    },
    /// Adds a version to a file, provided `version` is still the latest.
    Replace { id: String, version: Version },
    /// Publishes by name, provided `version` is still the latest or, without one, the name is still unused.
    Publish { version: Option<Version> },
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Terms {
    pub(crate) message: String,
    /// The content hash of the open rollout that the user has agreed to replace.
    pub(crate) supersedes: Option<String>,
    /// Empty to keep the name's readers.
    pub(crate) readers: String,
    /// Publish the content although a rollback has withdrawn it.
    pub(crate) again: bool,
}

impl Terms {
    pub(super) fn query(&self) -> String {
        let supersedes = self.supersedes.as_deref().unwrap_or_default();
        let again = if self.again { "true" } else { "" };
        let all = [
            ("message", self.message.as_str()),
            ("supersedes", supersedes),
            ("readers", &self.readers),
            ("again", again),
        ];
        let given = all.into_iter().filter(|(_, value)| !value.is_empty());
        given
            .map(|(name, value)| format!("{name}={}", js_sys::encode_uri_component(value)))
            .collect::<Vec<_>>()
            .join("&")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    Sent {
        /// Bytes sent.
        sent: u64,
        /// Total size of the upload in bytes.
        total: u64,
    },
    /// The body has been sent and the response is pending.
    AllSent,
    Ended(Result<Box<FileOut>, RestError>),
}

/// A running upload. Dropping it cancels the upload.
#[derive(Debug)]
pub struct Running {
    xhr: XmlHttpRequest,
    _on_progress: Closure<dyn FnMut(ProgressEvent)>,
    _on_sent: Closure<dyn FnMut()>,
    _on_end: Closure<dyn FnMut()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ended_already = self.xhr.upload().map(|upload| upload.set_onprogress(None));
        self.xhr.set_onloadend(None);
        if let Err(error) = self.xhr.abort() {
            leptos::logging::warn!("failed to abort the upload: {error:?}");
        }
    }
}

/// Starts an upload that stores `file` as `name`. Only [`Target::Publish`] has `terms`. `report` receives the progress
/// and must not drop the [`Running`] from within the callback.
pub(crate) fn send(
    target: &Target,
    user: &UserId,
    file: &File,
    name: &str,
    terms: &Terms,
    report: impl Fn(Progress) + Clone + 'static,
) -> Result<Running, JsValue> {
    let xhr = XmlHttpRequest::new()?;
    match target {
        Target::New { key } => {
            xhr.open_with_async("POST", &format!("{}/files", server_url::api()), true)?;
            xhr.set_request_header("idempotency-key", &format!("\"{key}\""))?;
        }
        Target::Replace { id, version } => {
            xhr.open_with_async("PUT", &format!("{}{}", server_url::api(), file_path(id)), true)?;
            xhr.set_request_header("if-match", &format!("\"{version}\""))?;
        }
        Target::Publish { version } => {
            let url = format!("{}/names/{}?{}", server_url::api(), js_sys::encode_uri_component(name), terms.query());
            xhr.open_with_async("PUT", &url, true)?;
            match version {
                Some(version) => xhr.set_request_header("if-match", &format!("\"{version}\""))?,
                None => xhr.set_request_header("if-none-match", "*")?,
            }
        }
    }
    xhr.set_request_header(USER_HEADER, user.as_str())?;

    let progress = report.clone();
    let on_progress = Closure::<dyn FnMut(ProgressEvent)>::new(move |event: ProgressEvent| {
        progress(Progress::Sent { sent: byte_count(event.loaded()), total: byte_count(event.total()) });
    });
    let sent = report.clone();
    let on_sent = Closure::<dyn FnMut()>::new(move || sent(Progress::AllSent));
    let ended = xhr.clone();
    let on_end = Closure::<dyn FnMut()>::new(move || report(outcome(&ended)));
    let upload = xhr.upload()?;
    upload.set_onprogress(Some(on_progress.as_ref().unchecked_ref()));
    upload.set_onload(Some(on_sent.as_ref().unchecked_ref()));
    xhr.set_onloadend(Some(on_end.as_ref().unchecked_ref()));

    if matches!(target, Target::Publish { .. }) {
        xhr.send_with_opt_blob(Some(file))?;
    } else {
        let boundary = new_key();
        xhr.set_request_header("content-type", &format!("multipart/form-data; boundary={boundary}"))?;
        xhr.send_with_opt_blob(Some(&multipart_body(file, name, &boundary)?))?;
    }
    Ok(Running { xhr, _on_progress: on_progress, _on_sent: on_sent, _on_end: on_end })
}

/// Builds a body that refers to `file` without reading it. With `FormData`, a literal `%22` would become a quote.
fn multipart_body(file: &File, name: &str, boundary: &str) -> Result<Blob, JsValue> {
    let name = String::from(js_sys::encode_uri_component(name)).replace('\'', "%27");
    let media_type = file.type_();
    let media_type = if media_type.is_empty() { "application/octet-stream" } else { &media_type };
    let head = format!(
        "--{boundary}\r\nContent-Disposition: form-data; name=\"uploaded\"; filename*=UTF-8''{name}\r\n\
         Content-Type: {media_type}\r\n\r\n"
    );
    Blob::new_with_blob_sequence(&js_sys::Array::of3(&head.into(), file, &format!("\r\n--{boundary}--\r\n").into()))
}

/// Returns a random idempotency key. `Math.random` is sufficient: keys are per user, not secret, and expire after a
/// day.
pub fn new_key() -> String {
    format!("{:016x}{:016x}", js_sys::Math::random().to_bits(), js_sys::Math::random().to_bits())
}

fn outcome(xhr: &XmlHttpRequest) -> Progress {
    let status = xhr.status().unwrap_or(0);
    let body = xhr.response_text().ok().flatten().unwrap_or_default();
    Progress::Ended(match status {
        0 => Err(RestError::Unreachable),
        200..300 => json::read(&body).map(Box::new).map_err(|error| RestError::Answer(error.to_string())),
        _ => Err(response_error(status, &body)),
    })
}

/// Converts a JavaScript byte count, which is exact below 2^53, to an integer.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a non-negative integer below 2^53")]
pub fn byte_count(count: f64) -> u64 {
    count as u64
}
