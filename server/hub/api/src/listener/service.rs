//! Passes a connection's requests to the router and tracks when the connection is busy.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Request, Response, StatusCode};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

use crate::error::ApiError;
use crate::listener::connections::ConnectionSlot;

/// Request bodies up to this size are assumed to arrive with the headers, so hyper drains them even after an error.
const SMALL_BODY_BYTES: u64 = 4096;

pub(super) struct ConnectionService {
    router: TowerToHyperService<Router>,
    slot: Arc<ConnectionSlot>,
    from: SocketAddr,
}

impl ConnectionService {
    pub(super) fn new(router: Router, slot: Arc<ConnectionSlot>, from: SocketAddr) -> Self {
        Self { router: TowerToHyperService::new(router), slot, from }
    }
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response<TrackedBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        let mut guard = RequestGuard::new(Arc::clone(&self.slot));
        if self.slot.is_health_only() && !is_health_check(request.uri().path()) {
            let crowded = ApiError::Crowded.into_response().map(|body| TrackedBody { body, _guard: guard });
            return Box::pin(async { Ok(crowded) });
        }
        request.extensions_mut().insert(ConnectInfo(self.from));
        let is_long = request.body().size_hint().upper().is_none_or(|length| length > SMALL_BODY_BYTES);
        let response = self.router.call(request);
        Box::pin(async move {
            let mut response = response.await?;
            if is_long && (response.status().is_client_error() || response.status().is_server_error()) {
                // An unread body closes the connection, so the client must not reuse it.
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            // After an upgrade, the WebSocket handler manages the connection's timeouts.
            guard.release_on_drop = response.status() != StatusCode::SWITCHING_PROTOCOLS;
            Ok(response.map(|body| TrackedBody { body, _guard: guard }))
        })
    }
}

/// Matches the health routes under any base path.
fn is_health_check(path: &str) -> bool {
    path.ends_with("/health") || path.ends_with("/ready")
}

/// Marks a connection as busy until the whole response has been passed to hyper.
struct RequestGuard {
    slot: Arc<ConnectionSlot>,
    release_on_drop: bool,
}

impl RequestGuard {
    fn new(slot: Arc<ConnectionSlot>) -> Self {
        slot.on_request();
        Self { slot, release_on_drop: true }
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        if self.release_on_drop {
            self.slot.on_response();
        }
    }
}

/// A response body that keeps its connection marked as busy until dropped.
pub(super) struct TrackedBody {
    body: Body,
    _guard: RequestGuard,
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
