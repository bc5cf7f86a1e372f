//! The topology graph's legend.

use leptos::prelude::*;

use super::list;
use crate::layout::overlay::Symbol;
use crate::layout::status::Status;

const DISC: &str = "M1 7a6 6 0 1 0 12 0A6 6 0 1 0 1 7";
const HALF_DISC: &str = "M1 7a6 6 0 1 0 12 0";
const DIAMOND: &str = "M7 1l6 6-6 6-6-6z";
const HALF_DIAMOND: &str = "M1 7l6 6 6-6";
const SQUARE: &str = "M2 2h10v10H2z";

/// Renders `symbols` as list items. Marks that exist in two shapes are diamonds if `is_remote`, and otherwise discs.
#[doc(hidden)] // internal
pub fn symbols(symbols: &[Symbol], is_remote: bool) -> AnyView {
    let (whole, half) = if is_remote { (DIAMOND, HALF_DIAMOND) } else { (DISC, HALF_DISC) };
    list(symbols.iter().map(|&Symbol { shape, tone, label }| {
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
            Status::Legacy | Status::Unknown => ("M4 5a3 3 0 1 1 3 3v2m0 1v2", ""),
        };
        view! {
            <li>
                <svg viewBox="0 0 14 14" aria-hidden="true" data-tone=tone>
                    <path d=outline />
                    <path d=fill />
                </svg>
                {label}
            </li>
        }
        .into_any()
    }))
}

#[doc(hidden)]
pub use crate::released::legend::*;
