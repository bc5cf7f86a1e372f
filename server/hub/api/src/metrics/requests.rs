//! Counts API responses and times uploads.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use grapevine_base::patch_savings;
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;
use tokio::time::Instant;

use crate::metrics::{Snapshot, Value, families};

const UPLOAD: &str = "upload";
/// Upper bounds in seconds.
const UPLOAD_BUCKETS: [f64; 12] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0, 60.0, 300.0, 1800.0];
/// Upload failures whose series start at 0, because `rate` ignores the first sample of a new series.
const ALERTED_STATUSES: [StatusCode; 3] =
    [StatusCode::INTERNAL_SERVER_ERROR, StatusCode::SERVICE_UNAVAILABLE, StatusCode::INSUFFICIENT_STORAGE];

#[derive(Debug)]
pub(crate) struct RequestMetrics {
    responses: Mutex<BTreeMap<(&'static str, StatusCode), u64>>,
    upload_seconds: Histogram,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        let responses = Mutex::new(ALERTED_STATUSES.map(|status| ((UPLOAD, status), 0)).into());
        Self { responses, upload_seconds: Histogram::new(UPLOAD_BUCKETS) }
    }
}

impl RequestMetrics {
    pub(crate) fn collect(&self, out: &mut Snapshot) {
        for ((operation, status), count) in &*self.responses.lock() {
            out.add(&families::HTTP_REQUESTS, &[operation, status.as_str()], *count);
        }
        out.add(&families::UPLOAD_DURATION, &[], Value::Histogram(self.upload_seconds.clone()));
        out.add(&families::PATCH_SAVED_BYTES, &[UPLOAD], patch_savings::UPLOADS.bytes());
    }
}

/// Middleware that records each response.
pub(crate) async fn record(State(metrics): State<Arc<RequestMetrics>>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let (operation, started) = (operation(request.method(), route), Instant::now());
    let response = next.run(request).await;
    if operation == UPLOAD && response.status().is_success() {
        metrics.upload_seconds.observe(started.elapsed().as_secs_f64());
    }
    *metrics.responses.lock().entry((operation, response.status())).or_default() += 1;
    response
}

fn operation(method: &Method, route: &str) -> &'static str {
    match (method.as_str(), route) {
        ("POST", "/files") | ("PUT", "/files/{id}" | "/names/{*name}") => UPLOAD,
        ("GET", "/files/{id}" | "/names/{*name}" | "/peers/{id}/files/{file_id}") => "download",
        ("GET" | "HEAD", "/health" | "/ready" | "/metrics") => "probe",
        ("GET" | "HEAD" | "OPTIONS", _) => "read",
        _ => "write",
    }
}
