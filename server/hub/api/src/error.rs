//! API errors and their mapping to RFC 9457 problem details.

use std::any::Any;
use std::error::Error;
use std::sync::LazyLock;

use axum::body::{Body, to_bytes};
use axum::extract::rejection::QueryRejection;
use axum::http::{HeaderValue, Response, StatusCode, header};
use axum::response::IntoResponse;
use grapevine_base::error_chain::explain;
use grapevine_base::log_throttle::LogThrottle;
use grapevine_base::names::NameError;
use grapevine_blob::error::BlobError;
use grapevine_fleet::ForgetError;
use grapevine_fleet::orders::OrderError;
use grapevine_lab::concurrency::LabError;
use grapevine_p2p::fault_injection::InjectionError;
use grapevine_p2p::transfer::blob_client::BlobClientError;
use grapevine_pipeline::broker::BrokerError;
use grapevine_sqlite::DbError;
use grapevine_storage::store::error::StoreError;
use grapevine_supervisor::supervisor::SupervisorError;
use parking_lot::Mutex;
use shared::ids::{IdError, UserId, Version};
use shared::wire::directory::DirectoryError;
use shared::wire::rest::{Problem, USER_HEADER};
use tokio::task::JoinError;
use tokio::time::Instant;
use tracing::{error, warn};

use crate::etag;

pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

/// `Retry-After` for a full disk. An operator is unlikely to free space sooner.
const RETRY_FULL_AFTER_S: u32 = 30;
/// `Retry-After` for too many invalid tokens, equal to the rate limit window.
const RETRY_SIGN_IN_AFTER_S: u32 = 60;

#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error("the X-User-Id header is missing or empty")]
    MissingUser,
    #[error(
        "a token is required: send `Authorization: Bearer TOKEN`, sign in at /signin, or set GRAPEVINE_TOKEN \
         for the CLI"
    )]
    NoToken,
    #[error("the token is invalid, expired or revoked")]
    WrongToken,
    #[error("too many invalid tokens from this address; retry in a minute")]
    TooManyAttempts,
    /// A non-admin named another user in `X-User-Id`, on a route for their own files.
    #[error("this token belongs to {0}; only an admin may act as another user")]
    SomebodyElse(UserId),
    /// A trusted proxy authenticated a user who has no account.
    #[error("{0} has no account on this server")]
    NoAccount(UserId),
    /// The caller's role or read-only token rules out the route, whichever artifact the request is about.
    #[error("{0}")]
    NotAllowed(String),
    /// With the first part of the remedy.
    #[error("without accounts, the API serves only its own machine; {0}pass --allow-unauthenticated to let anyone in")]
    LocalOnly(&'static str),
    #[error(
        "tokens must not cross a network in clear, so the API refuses other machines; give the server --tls-self-signed or \
         --tls-cert, name a proxy that has TLS in --trusted-proxy, or pass --allow-plain-http if a VPN encrypts the traffic"
    )]
    PlainHttp,
    #[error("{0}")]
    AccountsMissing(String),
    /// The `Host` or `Origin` header is not allowed.
    #[error("{0}")]
    ForeignCaller(String),
    /// The caller lacks a right on another user's artifact.
    #[error("{0}")]
    NoRight(String),
    /// A user, a token or a grant that an admin has named does not exist.
    #[error("{0}")]
    NoSuchAccount(String),
    #[error("only the file's owner may do this")]
    NotOwner,
    #[error("the resource does not exist, or you do not have access to it")]
    NotFound,
    #[error("no route matches this path; see /docs")]
    NoSuchPage,
    #[error("this route does not support the method; see the Allow header")]
    MethodNotAllowed,
    #[error("send If-Match with the ETag of the version to change, or * for any version")]
    PreconditionRequired,
    #[error("the file is at version {0} (ETag \"{0}\", including the quotes)")]
    VersionMismatch(Version),
    #[error("If-Match does not match the resource's ETag")]
    PreconditionFailed,
    #[error("{0}")]
    BadRequest(String),
    #[error("the request exceeds the size limit of {0} bytes (for uploads, `serve --max-upload-bytes` sets it)")]
    TooLarge(u64),
    #[error("{0}")]
    UnsupportedMediaType(String),
    #[error("send the body uncompressed, without Content-Encoding")]
    EncodedBody,
    /// The body is truncated or does not match its media type.
    #[error("malformed request body: {0}")]
    BrokenBody(String),
    #[error("the received content does not match {0}; nothing was changed, so check the digest and retry")]
    DigestMismatch(&'static str),
    #[error("timed out reading the request body")]
    TooSlow,
    #[error("a request with this Idempotency-Key is in progress; retry when it has finished")]
    KeyAtWork,
    #[error("this Idempotency-Key was used for another request; use a new one")]
    KeyReused,
    #[error("the request with this Idempotency-Key took effect, but its file has since been deleted")]
    KeySpent,
    #[error("too many open connections; only /health and /ready are available, so retry later")]
    Crowded,
    /// hyper or axum rejected the request before it reached a handler.
    #[error("{1}")]
    Rejected(StatusCode, String),
    #[error("the requested range is outside the file, which has {0} bytes")]
    RangeNotSatisfiable(u64),
    /// A field, parameter or name is missing or invalid.
    #[error("{0}")]
    Invalid(String),
    /// The request conflicts with the resource's current state.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Withdrawn(String),
    #[error("{0}")]
    Locked(String),
    /// Machines deploy the file that the request would delete.
    #[error("{0}")]
    Deployed(String),
    #[error("this route requires a WebSocket handshake")]
    NotAWebSocket,
    #[error("the server's disk is full; nothing was changed")]
    DiskFull,
    /// A request to a peer failed or timed out.
    #[error("{0}")]
    PeerSilent(String),
    #[error("RabbitMQ request failed: {0}")]
    BrokerAway(String),
    /// The file's blob is missing or corrupt.
    #[error("{0}; see the server log or run `grapevine fsck` for details")]
    BadContent(String),
    #[error(
        "the catalogue was moved, replaced or removed while the server was running; nothing was changed (see /ready)"
    )]
    Displaced,
    #[error("failed to commit to the catalogue; the change may still take effect. Retry when /ready succeeds")]
    CommitFailed,
    #[error("fault injection, local peer actions and the lab are disabled on this server (--no-experiments)")]
    NoExperiments,
    #[error("this server was restored from a backup and is waiting for newer versions from its peers; see /ready")]
    Restoring,
    #[error("the shared database or bucket is unavailable; nothing was changed, so retry later")]
    StorageUnavailable,
    /// An unexpected server error. Its cause is logged but not sent to the client.
    #[error("internal server error; see the server log")]
    Internal(#[source] Box<dyn Error + Send + Sync>),
}

impl ApiError {
    /// Returns the HTTP status, stable problem type and title.
    fn kind(&self) -> (StatusCode, &'static str, &'static str) {
        match self {
            Self::MissingUser => (StatusCode::UNAUTHORIZED, "missing-user", "User ID required"),
            Self::NoToken => (StatusCode::UNAUTHORIZED, "no-token", "Authentication required"),
            Self::WrongToken => (StatusCode::UNAUTHORIZED, "wrong-token", "Invalid token"),
            Self::TooManyAttempts => (StatusCode::TOO_MANY_REQUESTS, "too-many-attempts", "Too many attempts"),
            Self::SomebodyElse(_) => (StatusCode::FORBIDDEN, "somebody-else", "Cannot act as another user"),
            Self::NoAccount(_) => (StatusCode::FORBIDDEN, "no-account", "Unknown user"),
            Self::NotAllowed(_) => (StatusCode::FORBIDDEN, "not-allowed", "Permission denied"),
            Self::LocalOnly(_) => (StatusCode::FORBIDDEN, "local-only", "Only local clients are served"),
            Self::PlainHttp => (StatusCode::FORBIDDEN, "plain-http", "HTTPS required"),
            Self::AccountsMissing(_) => (StatusCode::FORBIDDEN, "accounts-missing", "Accounts are missing"),
            Self::ForeignCaller(_) => (StatusCode::FORBIDDEN, "foreign-caller", "Host or origin not allowed"),
            Self::NotOwner => (StatusCode::FORBIDDEN, "not-owner", "Not the owner"),
            Self::NoRight(_) => (StatusCode::FORBIDDEN, "no-right", "Permission denied"),
            Self::NotFound | Self::NoSuchAccount(_) => (StatusCode::NOT_FOUND, "not-found", "Not found"),
            Self::NoSuchPage => (StatusCode::NOT_FOUND, "no-such-page", "Route not found"),
            Self::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", "Method not allowed"),
            Self::PreconditionRequired => {
                (StatusCode::PRECONDITION_REQUIRED, "precondition-required", "If-Match is required")
            }
            Self::VersionMismatch(_) => (StatusCode::PRECONDITION_FAILED, "version-mismatch", "Version mismatch"),
            Self::PreconditionFailed => (StatusCode::PRECONDITION_FAILED, "precondition-failed", "Precondition failed"),
            Self::BadRequest(_) => (StatusCode::BAD_REQUEST, "bad-request", "Bad request"),
            Self::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Request too large"),
            Self::UnsupportedMediaType(_) => {
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-media-type", "Unsupported media type")
            }
            Self::EncodedBody => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "encoded-body", "Unsupported content encoding"),
            Self::BrokenBody(_) => (StatusCode::BAD_REQUEST, "broken-body", "Malformed request body"),
            Self::DigestMismatch(_) => (StatusCode::BAD_REQUEST, "digest-mismatch", "Digest mismatch"),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "too-slow", "Request timeout"),
            Self::KeyAtWork => (StatusCode::CONFLICT, "key-at-work", "Upload in progress"),
            Self::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "key-reused", "Idempotency key already used"),
            Self::KeySpent => (StatusCode::GONE, "key-spent", "Uploaded file was deleted"),
            Self::Crowded => (StatusCode::SERVICE_UNAVAILABLE, "crowded", "Too many connections"),
            Self::Rejected(status, _) => (*status, "rejected", status.canonical_reason().unwrap_or("Rejected")),
            Self::RangeNotSatisfiable(_) => {
                (StatusCode::RANGE_NOT_SATISFIABLE, "range-not-satisfiable", "Range not satisfiable")
            }
            Self::Invalid(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid", "Invalid input"),
            Self::Conflict(_) => (StatusCode::CONFLICT, "conflict", "Conflict"),
            Self::Withdrawn(_) => (StatusCode::CONFLICT, "withdrawn", "Withdrawn content"),
            Self::Locked(_) => (StatusCode::CONFLICT, "locked", "Locked"),
            Self::Deployed(_) => (StatusCode::CONFLICT, "deployed", "Artifact in use"),
            Self::NotAWebSocket => (StatusCode::UPGRADE_REQUIRED, "not-a-websocket", "WebSocket required"),
            Self::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "disk-full", "Disk full"),
            Self::PeerSilent(_) => (StatusCode::BAD_GATEWAY, "peer-silent", "Peer unavailable"),
            Self::BrokerAway(_) => (StatusCode::SERVICE_UNAVAILABLE, "broker-away", "Broker unavailable"),
            Self::BadContent(_) => {
                (StatusCode::INTERNAL_SERVER_ERROR, "bad-content", "File content missing or corrupt")
            }
            Self::CommitFailed => (StatusCode::SERVICE_UNAVAILABLE, "commit-failed", "Commit failed"),
            Self::Displaced => (StatusCode::SERVICE_UNAVAILABLE, "catalogue-displaced", "Catalogue unavailable"),
            Self::NoExperiments => (StatusCode::FORBIDDEN, "no-experiments", "Experiments are disabled"),
            Self::Restoring => (StatusCode::SERVICE_UNAVAILABLE, "restoring", "Recovering after a restore"),
            Self::StorageUnavailable => (StatusCode::SERVICE_UNAVAILABLE, "storage-unavailable", "Storage unavailable"),
            Self::Internal(_) => (StatusCode::INTERNAL_SERVER_ERROR, "internal", "Internal error"),
        }
    }

    /// Logs the cause, which the health checks may not see: the bucket may refuse only writes, for example.
    pub(crate) fn storage_unavailable(cause: &dyn Error) -> Self {
        static FAILURES: LazyLock<Mutex<LogThrottle>> = LazyLock::new(Mutex::default);
        let line = FAILURES.lock().failed(&explain(cause), Instant::now());
        if let Some(line) = line {
            warn!("[Store] refused a request: {line}");
        }
        Self::StorageUnavailable
    }

    pub(crate) fn needs_sign_in(&self) -> bool {
        matches!(self, Self::NoToken | Self::WrongToken | Self::TooManyAttempts)
    }

    pub fn problem(&self) -> Problem {
        let (status, kind, title) = self.kind();
        Problem {
            kind: format!("urn:grapevine:problem:{kind}"),
            title: title.to_owned(),
            status: status.as_u16(),
            detail: self.to_string(),
        }
    }

    /// Returns the response headers specific to this error, such as `Retry-After`.
    fn extra_headers(&self) -> Vec<(header::HeaderName, String)> {
        let hint = match self {
            // RFC 9110 requires these headers for 401 and 426 (sections 15.5.2 and 15.5.22).
            Self::MissingUser => (header::WWW_AUTHENTICATE, format!("Grapevine header=\"{USER_HEADER}\"")),
            // RFC 6750, section 3.
            Self::NoToken => (header::WWW_AUTHENTICATE, "Bearer".to_owned()),
            Self::WrongToken => (header::WWW_AUTHENTICATE, "Bearer error=\"invalid_token\"".to_owned()),
            Self::TooManyAttempts => (header::RETRY_AFTER, RETRY_SIGN_IN_AFTER_S.to_string()),
            Self::NotAWebSocket => {
                let upgrade = [(header::CONNECTION, "upgrade"), (header::UPGRADE, "websocket")];
                return upgrade.map(|(name, value)| (name, value.to_owned())).to_vec();
            }
            Self::VersionMismatch(current) => (header::ETAG, etag::of(*current)),
            Self::RangeNotSatisfiable(size_bytes) => (header::CONTENT_RANGE, format!("bytes */{size_bytes}")),
            Self::DiskFull => (header::RETRY_AFTER, RETRY_FULL_AFTER_S.to_string()),
            // RFC 9110, section 12.5.3: list the supported codings.
            Self::EncodedBody => (header::ACCEPT_ENCODING, "identity".to_owned()),
            Self::KeyAtWork
            | Self::Crowded
            | Self::Restoring
            | Self::StorageUnavailable
            | Self::CommitFailed
            | Self::Rejected(StatusCode::SERVICE_UNAVAILABLE, _) => (header::RETRY_AFTER, "1".to_owned()),
            _ => return Vec::new(),
        };
        vec![hint]
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response<Body> {
        if let Self::Internal(source) = &self {
            error!(error = &**source as &dyn Error, "request failed with an internal error");
        }
        let problem = self.problem();
        let status = self.kind().0;
        let mut response = (status, axum::Json(problem)).into_response();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        for (name, value) in self.extra_headers() {
            if let Ok(value) = value.try_into() {
                response.headers_mut().insert(name, value);
            }
        }
        response
    }
}

/// Largest framework error message that is copied into a problem's `detail`.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Converts a non-JSON error response to problem details, keeping its message.
pub(crate) async fn as_problem(response: Response<Body>) -> Response<Body> {
    let content_type = response.headers().get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    if content_type.is_some_and(|value| value == PROBLEM_JSON.as_bytes() || value == b"application/json") {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let message = to_bytes(body, MAX_MESSAGE_BYTES).await.unwrap_or_default();
    let message = match std::str::from_utf8(message.trim_ascii()) {
        Ok(message) if !message.is_empty() && !message.starts_with('<') => message.to_owned(),
        _ => parts.status.canonical_reason().unwrap_or("refused").to_lowercase(),
    };
    let problem = ApiError::Rejected(parts.status, message).into_response();
    for name in [header::CONTENT_LENGTH, header::CONTENT_ENCODING, header::ETAG, header::CACHE_CONTROL] {
        parts.headers.remove(name);
    }
    parts.headers.extend(problem.headers().clone());
    Response::from_parts(parts, problem.into_body())
}

pub(crate) fn panicked(_panic: Box<dyn Any + Send + 'static>) -> Response<Body> {
    ApiError::Internal("a handler panicked".into()).into_response()
}

impl From<BlobClientError> for ApiError {
    fn from(error: BlobClientError) -> Self {
        Self::PeerSilent(error.to_string())
    }
}

impl From<BrokerError> for ApiError {
    fn from(error: BrokerError) -> Self {
        Self::BrokerAway(explain(&error))
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        if error.is_disk_full() {
            return Self::DiskFull;
        }
        match error {
            StoreError::Contents(error) => error.into(),
            StoreError::NotFound => Self::NotFound,
            StoreError::NotOwner => Self::NotOwner,
            StoreError::VersionMismatch { current } => Self::VersionMismatch(current),
            StoreError::KeyReused => Self::KeyReused,
            StoreError::KeySpent => Self::KeySpent,
            StoreError::SharedWithOwner => Self::Invalid(error.to_string()),
            StoreError::NoMoreVersions | StoreError::Republishing | StoreError::Name(_) => {
                Self::Conflict(error.to_string())
            }
            StoreError::KeyInUse => Self::KeyAtWork,
            StoreError::Db(DbError::Displaced(_)) => Self::Displaced,
            StoreError::Db(DbError::Commit(_) | DbError::InDoubt(_)) => Self::CommitFailed,
            StoreError::Db(DbError::Unavailable(_)) => Self::storage_unavailable(&error),
            StoreError::Db(_)
            | StoreError::Setup(_)
            | StoreError::NoCatalogue { .. }
            | StoreError::EmptyCatalogue { .. }
            | StoreError::DamagedCatalogue { .. }
            | StoreError::NewerCatalogue { .. }
            | StoreError::Key(_)
            | StoreError::Interrupted => Self::Internal(error.into()),
        }
    }
}

impl From<BlobError> for ApiError {
    fn from(error: BlobError) -> Self {
        if error.is_disk_full() {
            return Self::DiskFull;
        }
        match error {
            BlobError::Bad(_) => Self::BadContent(error.to_string()),
            BlobError::NoRoom => Self::DiskFull,
            BlobError::Unavailable(_) => Self::storage_unavailable(&error),
            BlobError::TooLarge { bytes_max } => Self::TooLarge(bytes_max),
            BlobError::Io { .. } | BlobError::Folder { .. } | BlobError::Uncut(_) | BlobError::Interrupted => {
                Self::Internal(error.into())
            }
        }
    }
}

impl From<SupervisorError> for ApiError {
    fn from(error: SupervisorError) -> Self {
        match error {
            SupervisorError::NotFound(_) => Self::NotFound,
            SupervisorError::WrongState(_)
            | SupervisorError::Full(_)
            | SupervisorError::Crowded(_)
            | SupervisorError::Bind { .. }
            | SupervisorError::ShuttingDown => Self::Conflict(error.to_string()),
            SupervisorError::Start(error) if error.is_disk_full() => Self::DiskFull,
            SupervisorError::Start(_) | SupervisorError::Forget { .. } => Self::Internal(error.into()),
        }
    }
}

impl From<ForgetError> for ApiError {
    fn from(error: ForgetError) -> Self {
        match error {
            ForgetError::NotFound => Self::NotFound,
            ForgetError::Online => Self::Conflict(error.to_string()),
            ForgetError::Store(_) => Self::Internal(error.into()),
        }
    }
}

impl From<InjectionError> for ApiError {
    fn from(error: InjectionError) -> Self {
        match error {
            InjectionError::Invalid(_) | InjectionError::NotOurs(_) | InjectionError::Steady(_) => {
                Self::Invalid(error.to_string())
            }
            InjectionError::TooMany => Self::Conflict(error.to_string()),
        }
    }
}

impl From<LabError> for ApiError {
    fn from(error: LabError) -> Self {
        match error {
            LabError::Busy => Self::Conflict(error.to_string()),
            LabError::Invalid(_) => Self::Invalid(error.to_string()),
        }
    }
}

impl From<JoinError> for ApiError {
    fn from(error: JoinError) -> Self {
        Self::Internal(error.into())
    }
}

impl From<IdError> for ApiError {
    fn from(error: IdError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<NameError> for ApiError {
    fn from(error: NameError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<DirectoryError> for ApiError {
    fn from(error: DirectoryError) -> Self {
        match error {
            DirectoryError::Io(_) => Self::Internal(error.into()),
            DirectoryError::NotMarked
            | DirectoryError::Malformed(_)
            | DirectoryError::Refused { .. }
            | DirectoryError::TooManyEntries
            | DirectoryError::TooLarge => Self::Invalid(error.to_string()),
        }
    }
}

impl From<QueryRejection> for ApiError {
    fn from(rejection: QueryRejection) -> Self {
        Self::Invalid(rejection.body_text())
    }
}

impl From<OrderError> for ApiError {
    fn from(error: OrderError) -> Self {
        match error {
            OrderError::NotFound => Self::NotFound,
            OrderError::Store(error) => error.into(),
            refusal => Self::Conflict(refusal.to_string()),
        }
    }
}
