//! Plain-text rendering of a file's propagation trace.

use shared::ids::{FileId, Version};
use shared::wire::overview::Overview;

use crate::model::trace::Trace;
use crate::timeline::Timeline;

/// Renders the trace of a file version under the display name `name`: update delivery, content replication and, if
/// known, a timeline.
pub fn render_trace(overview: &Overview, file: &FileId, version: Version, name: &str) -> String {
    let trace = Trace::of(overview, file, version);
    let view = overview.files.get(file).filter(|view| view.version == version);
    let timeline =
        view.and_then(|view| Timeline::of(view, &overview.peers)).map(|timeline| format!("\n{}", timeline.text()));
    let since = trace.since().map(|since| format!("; {since}")).unwrap_or_default();
    format!(
        "{name} v{version}: known to {}{since}\n{}\n{}",
        trace.result(),
        trace.bytes(),
        timeline.unwrap_or_default()
    )
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::render_trace as way;
