//! Lists recent events, filtered by topic, peer or file.

use std::cmp::Reverse;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::Response;
use axum::response::IntoResponse as _;
use grapevine_base::events::format::StreamFormat;
use grapevine_storage::accounts::SignedIn;
use serde::Deserialize;
use shared::ids::{FileId, PeerId};
use shared::wire::event::{Event, TOPICS};
use shared::wire::release_event::{ListedEntry, ReleaseEntry};
use utoipa::IntoParams;

use crate::MonitorState;
use crate::error::ApiError;
use crate::headers::pagination;
use crate::middleware::scope::TokenScope;
use crate::visibility::Visibility;

/// Query parameters for listing events.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct EventsQuery {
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
        (status = 422, description = "A parameter is invalid"),
    ))]
pub(crate) async fn list(
    State(state): State<MonitorState>,
    identity: Option<Extension<SignedIn>>,
    scope: TokenScope,
    query: Result<Query<EventsQuery>, QueryRejection>,
) -> Result<Response<Body>, ApiError> {
    let Query(query) = query?;
    let limit = pagination::limit(query.limit)?;
    let filter = EventFilter::from_query(&query)?;
    // Both lists end at the same event, even if more arrive meanwhile.
    let before = query.before.unwrap_or(u64::MAX).min(state.hub.read(|overview| overview.seq + 1));
    let visibility = Visibility::for_client(&state, identity.as_deref(), scope);
    let recorded = visibility.for_recorded(&state.hub).await?;
    let matches = |event: &Event| filter.matches(event) && recorded.is_visible(event);
    let events = recorded.redact(state.hub.recorded(before, limit + 1, matches));
    let mut entries: Vec<_> = events.into_iter().map(ListedEntry::Event).collect();
    if filter.releases {
        let releases = state.hub.releases(0..before).into_iter().filter(|entry| filter.matches_release(entry));
        entries.extend(visibility.filter_releases(releases.collect()).await?.into_iter().map(ListedEntry::Release));
        entries.sort_by_key(|entry| Reverse(entry.seq()));
    }
    let rest = filter.parameters();
    let link =
        pagination::paginate(&mut entries, limit, |last| format!("/events?limit={limit}{rest}&before={}", last.seq()));
    Ok((link, Json(entries)).into_response())
}

struct EventFilter {
    topic: Option<&'static str>,
    peer: Option<PeerId>,
    file: Option<FileId>,
    format: StreamFormat,
    releases: bool,
}

impl EventFilter {
    fn from_query(query: &EventsQuery) -> Result<Self, ApiError> {
        let invalid = |what: &str| ApiError::Invalid(what.to_owned());
        let topic = query.topic.as_ref().map(|topic| TOPICS.into_iter().find(|known| known == topic));
        let topic = topic
            .map(|known| known.ok_or_else(|| invalid("unknown event topic; see /docs for the list")))
            .transpose()?;
        let peer = query.peer.as_ref().map(|peer| peer.parse()).transpose();
        let file = query.file.as_ref().map(|file| file.parse()).transpose();
        Ok(Self {
            topic,
            format: query.format,
            releases: query.releases,
            peer: peer.map_err(|_not_an_id| invalid("`peer` must be a peer ID"))?,
            file: file.map_err(|_not_an_id| invalid("`file` must be a file ID"))?,
        })
    }

    fn matches(&self, event: &Event) -> bool {
        self.format.includes(event)
            && !event.is_hidden()
            && self.topic.is_none_or(|topic| event.topic() == topic)
            && self.peer.is_none_or(|peer| event.is_about(&peer))
            && self.file.as_ref().is_none_or(|file| event.file() == Some(file))
    }

    fn matches_release(&self, entry: &ReleaseEntry) -> bool {
        self.topic.is_none_or(|topic| entry.topic() == topic)
            && self.peer.is_none_or(|peer| entry.is_about(&peer))
            && self.file.as_ref().is_none_or(|file| entry.file == *file)
    }

    fn parameters(&self) -> String {
        let peer = self.peer.map(|peer| peer.to_string());
        let file = self.file.as_ref().map(FileId::as_str);
        let format = (self.format != StreamFormat::default()).then(|| self.format.version().to_string());
        let releases = self.releases.then_some("true");
        [
            ("topic", self.topic),
            ("peer", peer.as_deref()),
            ("file", file),
            ("format", format.as_deref()),
            ("releases", releases),
        ]
        .map(|(name, value)| pagination::parameter(name, value))
        .concat()
    }
}
