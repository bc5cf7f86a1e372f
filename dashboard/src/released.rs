//! Released items that the product does not use. Each converts into or calls its current counterpart.

pub(crate) mod aliases;
#[cfg(feature = "views")]
pub mod html;

impl crate::route::Tab {
    /// The tabs of release 0.1.0.
    #[doc(hidden)]
    pub const ALL: [Self; 5] = [Self::Live, Self::Files, Self::Time, Self::Lab, Self::Simulator];
}

#[cfg(feature = "views")]
pub(crate) mod machines {
    use leptos::prelude::AnyView;
    use shared::ids::PeerId;
    use shared::wire::fleet::MachineOut;

    use crate::fleet::Placements;
    use crate::views::machines::{Age, labelled_table};

    pub fn table(machines: &[&MachineOut], selected: Option<PeerId>, age_s: Age) -> AnyView {
        labelled_table(machines, &Placements::new(), selected, age_s)
    }
}

#[cfg(feature = "views")]
pub(crate) mod status {
    use leptos::prelude::*;

    use crate::format;
    use crate::model::Model;
    use crate::views::list;

    /// Renders the active conditions as list items.
    pub fn conditions(model: &Model, utc_offset_min: i32) -> AnyView {
        list(model.overview().into_iter().flat_map(|overview| &overview.conditions).map(|(condition, active)| {
            let since = format::clock(active.since_ms, utc_offset_min);
            let separator = if active.detail.is_empty() { "" } else { ": " };
            let detail = format!(" since {}{separator}{}", format::whole_seconds(&since), active.detail);
            let docs = ["..", &condition.docs()].concat();
            let severity = condition.severity().code();
            view! { <li><a class=severity href=docs>{condition.to_string()}</a>{detail}</li> }.into_any()
        }))
    }
}

pub(crate) mod terminal {
    use shared::ids::{FileId, Version};
    use shared::wire::overview::Overview;

    pub use self::render_trace as way;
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
            trace.known(),
            trace.bytes(),
            timeline.unwrap_or_default()
        )
    }
}
