//! Lists recent events, filtered by topic, peer or file.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use axum::response::IntoResponse as _;
use grapevine_base::events::format::StreamFormat;
use serde::Deserialize;
use shared::wire::event::{Event, TOPICS};
use shared::wire::release_event::{LogEntry, LogFilter};
use utoipa::IntoParams;

use crate::MonitorState;
use crate::error::ApiError;
use crate::extract::path::Query;
use crate::headers::pagination;
use crate::middleware::rights::Rights;
use crate::visibility::Visibility;

/// Query parameters for listing events.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct EventsQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Return only events with a lower sequence number.
    before: Option<u64>,
    /// Filter by topic: `file`, `gossip`, `content`, `peer`, `link`, `broker`, `condition` or `lab`.
    topic: Option<String>,
    /// Filter by peer ID.
    peer: Option<String>,
    /// Filter by file ID.
    file: Option<String>,
    /// Stream format: 8 (default), or 9 to include machines and rollouts.
    #[serde(default)]
    #[param(value_type = Option<u32>)]
    format: StreamFormat,
    /// Include the events of staged rollouts and of health.
    #[serde(default)]
    releases: bool,
}

/// List recent events
///
/// Returns event stream entries by descending sequence number. The server retains up to 20,000. The `Link` header
/// points to the next page.
#[utoipa::path(get, path = "/events", tag = "stream", params(EventsQuery),
    responses(
        (status = 200, description = "An array of entries, as in a `batch` of `/ws`", content_type = "application/json",
            headers(("link" = String, description = "URL of the next page, if any"))),
    ))]
pub(crate) async fn list(
    State(state): State<MonitorState>,
    rights: Rights,
    Query(query): Query<EventsQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(query.limit)?;
    let filter = query.filter()?;
    // Both lists end at the same event, even if more arrive meanwhile.
    let before = query.before.unwrap_or(u64::MAX).min(state.hub.read(|overview| overview.seq + 1));
    let visibility = Visibility::for_client(&state, &rights);
    let recorded = visibility.for_recorded(&state.hub).await?;
    let is_listed = |event: &Event| query.format.includes(event) && !event.is_hidden();
    let matches = |event: &Event| is_listed(event) && filter.matches(event) && recorded.is_visible(event);
    let events = recorded.redact(state.hub.recorded(before, limit + 1, matches));
    let mut releases = if query.releases { state.hub.releases(0..before) } else { Vec::new() };
    releases.retain(|entry| filter.matches_release(entry));
    let releases = visibility.filter_releases(releases).await?;
    let mut entries = LogEntry::merged(&events, &releases);
    let rest = query.parameters();
    let link =
        pagination::paginate(&mut entries, limit, |last| format!("/events?limit={limit}{rest}&before={}", last.seq()));
    Ok((link, Json(entries)).into_response())
}

impl EventsQuery {
    fn filter(&self) -> Result<LogFilter, ApiError> {
        let invalid = |what: &str| ApiError::Invalid(what.to_owned());
        if self.topic.as_deref().is_some_and(|topic| !TOPICS.contains(&topic)) {
            return Err(invalid("unknown event topic; see /docs for the list"));
        }
        let peers = self.peer.iter().map(|peer| peer.parse()).collect::<Result<_, _>>();
        let file = self.file.as_ref().map(|file| file.parse()).transpose();
        Ok(LogFilter {
            topic: self.topic.clone(),
            peers: peers.map_err(|_not_an_id| invalid("`peer` must be a peer ID"))?,
            file: file.map_err(|_not_an_id| invalid("`file` must be a file ID"))?,
        })
    }

    fn parameters(&self) -> String {
        let format = (self.format != StreamFormat::default()).then(|| self.format.version().to_string());
        [
            ("topic", self.topic.as_deref()),
            ("peer", self.peer.as_deref()),
            ("file", self.file.as_deref()),
            ("format", format.as_deref()),
            ("releases", self.releases.then_some("true")),
        ]
        .map(|(name, value)| pagination::parameter(name, value))
        .concat()
    }
}
