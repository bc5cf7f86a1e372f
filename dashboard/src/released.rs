//! Released items that the product does not use. Each converts into or calls its current counterpart.

pub(crate) mod aliases;
#[cfg(feature = "views")]
pub mod html;

impl crate::route::Tab {
    /// The tabs of release 0.1.0.
    #[doc(hidden)]
    pub const ALL: [Self; 5] = [Self::Live, Self::Files, Self::Time, Self::Lab, Self::Simulator];
}

pub(crate) mod layout {
    use std::f64::consts::TAU;

    use crate::layout::{Point, Polar};

    /// Fraction of a link's path covered by one Bézier segment.
    const SEGMENT_LENGTH: f64 = 0.25;
    /// Start of each Bézier segment, as a fraction of the path. A segment spans at most an eighth of a turn.
    const SEGMENT_STARTS: [f64; 4] = [0.0, 0.25, 0.5, 0.75];

    impl Polar {
        /// Approximates the spiral to `other` with cubic Bézier segments, each given as two control points and an end
        /// point.
        pub fn curves_to(self, other: Self, centre: Point) -> [[Point; 3]; SEGMENT_STARTS.len()] {
            let out = (other.reach - self.reach) * SEGMENT_LENGTH / 3.0;
            let along = self.angle_to(other) * SEGMENT_LENGTH * TAU / 3.0;
            // A control point is offset by a third of the velocity, radially and tangentially.
            let control_point = |at: Self, sign: f64| {
                let outwards = Self { reach: out * sign, ..at }.from(at.from(centre));
                Self { turn: (at.turn + 0.25).fract(), reach: at.reach * along * sign }.from(outwards)
            };
            SEGMENT_STARTS.map(|start| {
                let end = self.towards(other, start + SEGMENT_LENGTH);
                [control_point(self.towards(other, start), 1.0), control_point(end, -1.0), end.from(centre)]
            })
        }
    }

    /// Returns the indices of `slots`, sorted clockwise from the top.
    pub fn clockwise(slots: impl Iterator<Item = u32>) -> Vec<usize> {
        let mut slots: Vec<_> = slots.zip(0..).collect();
        slots.sort_unstable();
        slots.into_iter().map(|(_, index)| index).collect()
    }
}

pub(crate) mod labels {
    use std::collections::BTreeSet;

    use shared::ids::PeerId;

    use crate::layout::labels::{Label, annotate};
    use crate::layout::scene::Scene;

    /// Lays out the labels of `scene`. A crowded or `sparse` graph labels only the server, the slowest peer and peers that
    /// are selected or have a problem.
    pub fn place(scene: &Scene, selected: &BTreeSet<PeerId>, font_size: f64, sparse: bool) -> Vec<Label> {
        let annotations = annotate(scene, selected, font_size, sparse);
        annotations.labels.into_iter().chain(annotations.server).collect()
    }
}

mod scene {
    use crate::layout::Size;
    use crate::layout::scene::{Graph, Scene, Topology};

    impl Scene {
        /// Lays out a topology without a roster. See [`Self::show`].
        pub fn arrange(&mut self, topology: &Topology, size: Size, still: bool) {
            self.show(&Graph { topology: topology.clone(), ..Graph::default() }, size, still);
        }
    }
}

pub(crate) mod route {
    use shared::ids::FileId;

    use crate::route::RELEASES;

    /// Returns the URL fragment of a deployed name's page.
    pub fn release(file: &FileId) -> String {
        format!("{RELEASES}/{file}")
    }
}

#[cfg(feature = "views")]
pub(crate) mod trace {
    use leptos::prelude::*;

    use crate::timeline::Timeline;

    /// Renders a timeline's curves, axis labels and server stages, for a container that has the class `lane`.
    pub fn timeline(data: &Timeline) -> AnyView {
        view! { <div style="display:contents" inner_html=data.html()></div> }.into_any()
    }
}

pub(crate) mod fleet {
    use shared::wire::fleet::{MachineOut, MachineState, RolloutMachine, RolloutOut};

    use crate::fleet::{matching, matching_delivery_rows};

    /// Returns the machines in `state` whose name, address, version or ID matches `search`, with problems first.
    pub fn matching_machines<'a>(
        all: &'a [MachineOut],
        search: &str,
        state: Option<MachineState>,
    ) -> Vec<&'a MachineOut> {
        let current: Vec<_> = all.iter().cloned().map(Into::into).collect();
        let rows = matching(&current, search, state, "");
        rows.into_iter().filter_map(|row| all.get(super::index_of(row, &current)?)).collect()
    }

    /// Returns the machines whose name or state matches `search`, in the server's order.
    pub fn matching_rollout_rows<'a>(rollout: &'a RolloutOut, search: &str) -> Vec<&'a RolloutMachine> {
        let current = rollout.clone().into();
        let rows = matching_delivery_rows(&current, search);
        rows.into_iter().filter_map(|row| rollout.machines.get(super::index_of(row, &current.machines)?)).collect()
    }
}

fn index_of<T>(element: &T, all: &[T]) -> Option<usize> {
    all.iter().position(|other| std::ptr::eq(other, element))
}

#[cfg(feature = "views")]
pub(crate) mod events {
    use leptos::prelude::AnyView;
    use shared::ids::FileId;
    use shared::wire::event::Entry;
    use shared::wire::release_event::LogEntry;

    use crate::model::Model;
    use crate::views::events::rows;

    /// Renders events as list items. With `has_links`, each timestamp links to that time in the server's recording.
    pub fn log<'a>(
        model: &Model,
        entries: impl Iterator<Item = &'a Entry>,
        file_name: &dyn Fn(&FileId) -> String,
        utc_offset_min: i32,
        has_links: bool,
    ) -> AnyView {
        rows(model, entries.map(LogEntry::Event), file_name, utc_offset_min, has_links)
    }
}

#[cfg(feature = "views")]
pub(crate) mod legend {
    use leptos::prelude::AnyView;

    use crate::layout::status::Status;
    use crate::views::legend::symbols;

    /// Renders `statuses` as list items. Marks that exist in two shapes are diamonds if `is_remote`, and otherwise discs.
    pub fn items(statuses: &[Status], is_remote: bool) -> AnyView {
        symbols(&statuses.iter().map(|status| (*status).into()).collect::<Vec<_>>(), !is_remote, is_remote)
    }
}

#[cfg(feature = "views")]
pub(crate) mod upload {
    use leptos::prelude::AnyView;
    use shared::wire::fleet::RolloutOut;

    pub fn summary(rollout: &RolloutOut) -> AnyView {
        crate::views::inspector::upload::overview(&rollout.clone().into())
    }
}

#[cfg(feature = "views")]
pub(crate) mod views {
    /// The machine table, its state filter and the details of one machine.
    pub mod machines {
        use leptos::prelude::AnyView;
        use shared::ids::PeerId;
        use shared::wire::fleet::{MachineOut, MachineState};

        pub use crate::views::roster::Age;
        use crate::views::{list, roster};

        pub fn table(machines: &[&MachineOut], selected: Option<PeerId>, age_s: Age) -> AnyView {
            let row = |it: &&MachineOut| roster::row(&(*it).clone().into(), false, selected == Some(it.id), age_s);
            roster::table((!machines.is_empty()).then(|| list(machines.iter().map(row))), false)
        }

        pub fn state_filter(all: &[MachineOut], current: Option<MachineState>) -> AnyView {
            roster::state_filter(&all.iter().cloned().map(Into::into).collect::<Vec<_>>(), current, "")
        }

        pub fn details(all: &[MachineOut], id: PeerId, age_s: Age, label: &dyn Fn(&PeerId) -> String) -> AnyView {
            roster::details(&all.iter().cloned().map(Into::into).collect::<Vec<_>>(), id, age_s, label)
        }
    }

    /// A file's delivery, machine by machine, and the list of deliveries.
    pub mod rollout {
        use leptos::prelude::*;
        use shared::wire::fleet::RolloutOut;

        use crate::fleet::matching_delivery_rows;
        pub use crate::views::delivery::summary;
        use crate::views::{delivery, list};

        pub fn heading(rollout: &RolloutOut) -> AnyView {
            delivery::heading(&rollout.clone().into())
        }

        pub fn table(rollout: &RolloutOut, search: &str, limit: usize) -> AnyView {
            let current = rollout.clone().into();
            let matches = matching_delivery_rows(&current, search);
            let rows = matches.iter().take(limit).map(|machine| delivery::row(machine, rollout.size_bytes));
            delivery::table((!matches.is_empty()).then(|| list(rows)), !rollout.machines.is_empty())
        }

        pub fn index(rollouts: &[RolloutOut], empty: &'static str) -> AnyView {
            if rollouts.is_empty() {
                return view! { <p class="muted">{empty}</p> }.into_any();
            }
            let items = rollouts
                .iter()
                .map(|rollout| delivery::item(&rollout.clone().into(), &shared::wire::fleet::MachineCounts::default()));
            view! { <ul class="rollouts">{list(items)}</ul> }.into_any()
        }
    }
}

#[cfg(feature = "views")]
pub(crate) mod status {
    use leptos::prelude::*;
    use shared::ids::PeerId;

    use crate::format;
    use crate::model::Model;
    use crate::views::list;
    use crate::views::status::peer_summary;

    /// Renders a peer's name, state, and numbers of files and neighbours, or `None` for an unknown peer.
    pub fn peer(model: &Model, peer: &PeerId) -> Option<AnyView> {
        peer_summary(model, peer, None)
    }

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

/// Renders traces as text.
pub mod terminal {
    use shared::ids::{FileId, Version};
    use shared::wire::fleet::RolloutOut;
    use shared::wire::overview::Overview;

    pub use self::render_trace as way;
    use crate::model::trace::Trace;
    use crate::timeline::Timeline;

    pub fn render_rollout(overview: &Overview, rollout: &RolloutOut) -> String {
        grapevine_control::trace::text::render_delivery(overview, &rollout.clone().into())
    }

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
