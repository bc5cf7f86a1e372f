//! Streams a multipart upload to disk with bounded memory. Nothing is committed until the whole body has been read and
//! validated.

mod epilogue;

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use axum::body::{Body, BodyDataStream};
use axum::http::{HeaderMap, header};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use grapevine_base::error_chain::root_cause;
use grapevine_base::names::check_file_name;
use grapevine_storage::store::NewContent;
use grapevine_storage::store::metadata::DEFAULT_MEDIA_TYPE;
use multer::{Field, Multipart};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::AppState;
use crate::error::ApiError;
use crate::extract::multipart::epilogue::Epilogue;
use crate::headers::content;
use crate::headers::digest::Digests;
use crate::headers::disposition::FormField;
use crate::headers::single_value::single;
use crate::memory::{self, Reservation};
use crate::min_rate::MinRate;

/// Accepted names for the file field: the documented one and a common client default.
const FIELDS: [&str; 2] = ["uploaded", "file"];
/// Maximum multipart overhead, such as part headers and other fields. Many times the longest name.
const MAX_OVERHEAD_BYTES: u64 = 64 * 1024;

/// Writes the file in a multipart body to disk.
///
/// # Errors
/// Fails if the body does not contain exactly one file, is too large, malformed or too slow, if a digest does not
/// match, or if a disk write fails. No partial file remains.
pub async fn receive(state: &AppState, headers: &HeaderMap, body: Body) -> Result<NewContent, ApiError> {
    let digests = content::check(headers)?;
    let (bytes_max, announced) = (state.config.max_upload_bytes, content_length(headers));
    if announced.is_some_and(|bytes| bytes > bytes_max.saturating_add(MAX_OVERHEAD_BYTES)) {
        return Err(ApiError::TooLarge(bytes_max));
    }
    let form = Form::new(state, headers, body, digests)?;
    state.store.admit(announced.unwrap_or_default()).await?;
    let _memory = reserve_upload(headers).await?;
    form.receive(state).await
}

/// Reserves the memory for storing a body as it is.
pub(super) async fn reserve_upload(headers: &HeaderMap) -> Result<Reservation, ApiError> {
    let bytes = content_length(headers).unwrap_or(memory::UPLOAD_BYTES);
    memory::reserve(bytes.min(memory::UPLOAD_BYTES) + memory::manifest_bytes(bytes)).await
}

pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok())
}

/// Returns whether `Content-Length` is consistent with an upload of `size_bytes`.
pub(crate) fn may_contain(headers: &HeaderMap, size_bytes: u64) -> bool {
    content_length(headers)
        .is_none_or(|bytes| (size_bytes..=size_bytes.saturating_add(MAX_OVERHEAD_BYTES)).contains(&bytes))
}

struct Form {
    multipart: Multipart<'static>,
    body: SharedBody,
    /// Bytes that the parser may still read before it must yield file data.
    allowance: Arc<AtomicU64>,
    min_rate: MinRate,
    /// The request's digests, applied to the file alone. RFC 9530 applies them to the whole body, but a client such as
    /// `curl -F` cannot hash a body that has a random boundary.
    file_digests: Digests,
}

impl Form {
    fn new(state: &AppState, headers: &HeaderMap, body: Body, digests: Digests) -> Result<Self, ApiError> {
        let content_type = single(headers, &header::CONTENT_TYPE)?.and_then(|value| value.to_str().ok());
        let boundary = multer::parse_boundary(content_type.unwrap_or_default()).ok().filter(|it| !it.is_empty());
        let boundary = boundary.ok_or_else(|| {
            let is_form =
                content_type.is_some_and(|it| it.trim().to_ascii_lowercase().starts_with("multipart/form-data"));
            let reason = if is_form {
                "the Content-Type has no valid boundary; do not set that header, so that your HTTP client sets it"
            } else {
                "send the file as multipart/form-data"
            };
            ApiError::UnsupportedMediaType(reason.to_owned())
        })?;
        let allowance = Arc::new(AtomicU64::new(MAX_OVERHEAD_BYTES));
        let body = SharedBody(Arc::new(Mutex::new(BodyState {
            body: body.into_data_stream(),
            epilogue: Epilogue::new(&boundary),
            digests: digests.clone(),
        })));
        let chunks = BoundedBody { body: body.clone(), allowance: Arc::clone(&allowance), should_yield: false };
        let min_rate = state.config.limits.pace();
        Ok(Self { multipart: Multipart::new(chunks, boundary), body, allowance, min_rate, file_digests: digests })
    }

    async fn receive(mut self, state: &AppState) -> Result<NewContent, ApiError> {
        let mut file = None;
        while let Some(mut field) = self.field().await? {
            let form_field = FormField::read(field.headers());
            if !form_field.name.as_deref().is_some_and(|name| FIELDS.contains(&name)) {
                refuse_other_file(&form_field)?;
                continue;
            }
            if file.is_some() {
                return Err(ApiError::Invalid("the body contains several files; upload one per request".to_owned()));
            }
            let name = checked_name(form_field.filename)?;
            let content_type = field.content_type().map_or_else(|| DEFAULT_MEDIA_TYPE.to_owned(), ToString::to_string);
            let mut part_digests = content::check(field.headers())?;
            let mut content = state.store.receive(state.config.max_upload_bytes).await?;
            while let Some(chunk) = self.next_chunk(&mut field).await? {
                part_digests.update(&chunk);
                self.file_digests.update(&chunk);
                content.write(chunk).await?;
            }
            part_digests.verify()?;
            file = Some(NewContent { name, content_type, received: content.finish().await? });
        }
        self.finish().await?;
        file.ok_or_else(|| ApiError::Invalid(format!("the body has no file in a field named {}", FIELDS.join(" or "))))
    }

    /// Reads the rest of the body and checks that it is complete, ends at the closing boundary and matches its digests.
    async fn finish(&mut self) -> Result<(), ApiError> {
        let mut rest =
            BoundedBody { body: self.body.clone(), allowance: Arc::clone(&self.allowance), should_yield: false };
        while read_with_timeout(&mut self.min_rate, async { rest.next().await.transpose() }).await?.is_some() {}
        if self.body.0.lock().epilogue.has_trailing_data() {
            return Err(ApiError::BrokenBody("unexpected data after the closing multipart boundary".to_owned()));
        }
        self.body.0.lock().digests.verify_either(&self.file_digests)
    }

    async fn field(&mut self) -> Result<Option<Field<'static>>, ApiError> {
        read_with_timeout(&mut self.min_rate, self.multipart.next_field()).await
    }

    async fn next_chunk(&mut self, field: &mut Field<'static>) -> Result<Option<Bytes>, ApiError> {
        self.allowance.store(MAX_OVERHEAD_BYTES, Ordering::Relaxed);
        let chunk = read_with_timeout(&mut self.min_rate, field.chunk()).await?;
        self.min_rate.pay_back(chunk.as_ref().map_or(0, Bytes::len));
        Ok(chunk)
    }
}

pub(crate) async fn read_with_timeout<T, E: Error + 'static>(
    min_rate: &mut MinRate,
    next: impl Future<Output = Result<T, E>>,
) -> Result<T, ApiError> {
    let started = Instant::now();
    let next = timeout(min_rate.left(), next).await;
    min_rate.count(started.elapsed());
    match next {
        Ok(Ok(next)) => Ok(next),
        Ok(Err(error)) => Err(ApiError::BrokenBody(root_cause(&error))),
        Err(_elapsed) => Err(ApiError::TooSlow),
    }
}

/// Rejects a file in an unrecognised field, which would otherwise be dropped silently.
fn refuse_other_file(field: &FormField) -> Result<(), ApiError> {
    if field.filename.is_none() {
        return Ok(());
    }
    let name = field.name.as_deref().unwrap_or_default();
    Err(ApiError::Invalid(format!("unexpected file in field {name:?}; name the field {}", FIELDS.join(" or "))))
}

fn checked_name(name: Option<String>) -> Result<String, ApiError> {
    let name = name.unwrap_or_default();
    if name.is_empty() {
        return Err(ApiError::Invalid("the file has no name; with curl, use -F uploaded=@FILE".to_owned()));
    }
    check_file_name(&name)?;
    Ok(name)
}

/// The request body, shared between the multipart parser and the check for trailing data.
#[derive(Clone)]
struct SharedBody(Arc<Mutex<BodyState>>);

struct BodyState {
    body: BodyDataStream,
    epilogue: Epilogue,
    digests: Digests,
}

impl SharedBody {
    fn poll(&self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, axum::Error>>> {
        let mut state = self.0.lock();
        let next = Pin::new(&mut state.body).poll_next(context);
        if let Poll::Ready(Some(Ok(chunk))) = &next {
            state.epilogue.feed(chunk);
            state.digests.update(chunk);
        }
        next
    }
}

/// A body stream that bounds the multipart parser's buffering.
///
/// The parser reads for as long as data is ready, so this stream yields after each chunk. The parser also buffers part
/// headers without limit, so `allowance` caps them.
struct BoundedBody {
    body: SharedBody,
    allowance: Arc<AtomicU64>,
    should_yield: bool,
}

#[derive(Debug, thiserror::Error)]
enum BodyError {
    #[error("multipart headers and extra fields exceed {MAX_OVERHEAD_BYTES} bytes")]
    Head,
    #[error("the connection closed before the upload was complete")]
    Body(#[source] axum::Error),
}

impl Stream for BoundedBody {
    type Item = Result<Bytes, BodyError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if std::mem::take(&mut self.should_yield) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let next = self.body.poll(context);
        let Poll::Ready(Some(Ok(chunk))) = next else {
            return next.map(|end| end.map(|result| result.map_err(BodyError::Body)));
        };
        self.should_yield = true;
        let left = self.allowance.load(Ordering::Relaxed);
        if left == 0 {
            return Poll::Ready(Some(Err(BodyError::Head)));
        }
        self.allowance.store(left.saturating_sub(u64::try_from(chunk.len()).unwrap_or(u64::MAX)), Ordering::Relaxed);
        Poll::Ready(Some(Ok(chunk)))
    }
}
