//! The topology graph's legend.

use leptos::prelude::*;

use super::list;
use crate::layout::overlay::Symbol;
use crate::layout::status::Status;

const DISC: &str = "M1 7a6 6 0 1 0 12 0A6 6 0 1 0 1 7";
const HALF_DISC: &str = "M1 7a6 6 0 1 0 12 0";
const DIAMOND: &str = "M7 1l6 6-6 6-6-6z";
const HALF_DIAMOND: &str = "M1 7l6 6 6-6";
const QUESTION: &str = "M5.5 6a1.5 1.5 0 1 1 1.5 1.5v.7m0 1v.8";
const SQUARE: &str = "M2 2h10v10H2z";

/// Renders `symbols` as list items. Where the map draws a local peer as a disc and a remote one as a diamond, the legend
/// has those of the two that the map has.
pub fn symbols(symbols: &[Symbol], has_local: bool, has_remote: bool) -> AnyView {
    let forms =
        [(has_local || !has_remote).then_some((DISC, HALF_DISC)), has_remote.then_some((DIAMOND, HALF_DIAMOND))];
    list(symbols.iter().map(|&Symbol { shape, tone, label }| {
        let mut marks: Vec<_> = forms.iter().flatten().map(|form| paths(shape, *form)).collect();
        marks.dedup();
        let mark = |(outline, fill): (String, &'static str)| {
            view! { <svg viewBox="0 0 14 14" aria-hidden="true" data-tone=tone><path d=outline /><path d=fill /></svg> }
                .into_any()
        };
        view! { <li>{list(marks.into_iter().map(mark))}{label}</li> }.into_any()
    }))
}

/// Returns the outline and the filled part of a mark.
fn paths(shape: Status, (whole, half): (&'static str, &'static str)) -> (String, &'static str) {
    let (outline, fill) = match shape {
        Status::Local => (DISC, DISC),
        Status::Online => (DIAMOND, DIAMOND),
        Status::Origin => (SQUARE, SQUARE),
        Status::Holding => (whole, whole),
        Status::Downloading | Status::Behind => (whole, half),
        Status::Announced | Status::Pending => (whole, ""),
        Status::Failed => ("M7 1l6 12H1zM7 6v3m0 1v1.5", ""),
        Status::Offline => ("M2 2l10 10M2 12L12 2", ""),
        Status::Stopped => (DISC, "M4 6h6v2H4z"),
        Status::Frozen => ("", "M3 1h3v12H3zM8 1h3v12H8z"),
        Status::Standby => (DISC, ""),
        Status::Indirect => (DIAMOND, ""),
        Status::Legacy | Status::Unknown => return (format!("{whole}{QUESTION}"), ""),
    };
    (outline.to_owned(), fill)
}
