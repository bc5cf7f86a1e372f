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

use crate::http::door::visitors::Visitor;
use crate::http::error::ApiError;

/// Request bodies up to this size are assumed to arrive with the headers, so hyper drains them even after an error.
const SHORT_BYTES: u64 = 4096;

/// The hyper service for one connection.
pub(super) struct Desk {
    router: TowerToHyperService<Router>,
    visitor: Arc<Visitor>,
    from: SocketAddr,
}

impl Desk {
    pub(super) fn new(router: Router, visitor: Arc<Visitor>, from: SocketAddr) -> Self {
        Self { router: TowerToHyperService::new(router), visitor, from }
    }
}

impl Service<Request<Incoming>> for Desk {
    type Response = Response<Answer>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        let mut served = Served::new(Arc::clone(&self.visitor));
        if self.visitor.is_in_the_lobby() && !is_about_health(request.uri().path()) {
            let crowded = ApiError::Crowded.into_response().map(|body| Answer { body, _served: served });
            return Box::pin(async { Ok(crowded) });
        }
        request.extensions_mut().insert(ConnectInfo(self.from));
        let is_long = request.body().size_hint().upper().is_none_or(|length| length > SHORT_BYTES);
        let answer = self.router.call(request);
        Box::pin(async move {
            let mut answer = answer.await?;
            if is_long && (answer.status().is_client_error() || answer.status().is_server_error()) {
                // An unread body closes the connection, so the client must not reuse it.
                answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            // After an upgrade, the WebSocket handler manages the connection's timeouts.
            served.ends = answer.status() != StatusCode::SWITCHING_PROTOCOLS;
            Ok(answer.map(|body| Answer { body, _served: served }))
        })
    }
}

/// Matches the health routes under any base path.
fn is_about_health(path: &str) -> bool {
    path.ends_with("/health") || path.ends_with("/ready")
}

/// Marks a connection as busy until the whole response has been passed to hyper.
struct Served {
    visitor: Arc<Visitor>,
    ends: bool,
}

impl Served {
    fn new(visitor: Arc<Visitor>) -> Self {
        visitor.on_request();
        Self { visitor, ends: true }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        if self.ends {
            self.visitor.on_answered();
        }
    }
}

/// A response body that keeps its connection marked as busy until dropped.
pub(super) struct Answer {
    body: Body,
    _served: Served,
}

impl http_body::Body for Answer {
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
