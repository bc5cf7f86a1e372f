//! The HTML string API of release 0.1.0, kept as wrappers around [`crate::views`].

use shared::ids::{FileId, PeerId, Version};
use shared::wire::event::Entry;
use shared::wire::rest::FileOut;

use crate::model::Model;
use crate::simulation::Simulation;
use crate::timeline::Timeline;
pub use crate::views::status::{ledger, state_label as state_word};
pub use crate::views::trace::unavailable_notice as untold;
use crate::views::{self, render};

pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

pub fn lane(model: &Model, file: &FileId, version: Version) -> Option<String> {
    views::trace::timeline_of(model, file, version).as_ref().map(Timeline::html)
}

pub fn outcome(run: &Simulation) -> Option<String> {
    views::simulation::outcome(run).map(render)
}

pub fn way(model: &Model, file: &FileId, name: &str, has_bytes: bool) -> String {
    render(views::trace::summary(model, file, name, has_bytes))
}

pub fn spread(model: &Model, file: &FileOut) -> String {
    render(views::replication::status(model, file))
}

pub fn peer(model: &Model, peer: &PeerId) -> String {
    render(views::status::peer(model, peer))
}

pub fn parts(model: &Model) -> String {
    render(views::status::pipeline(model))
}

pub fn faults(model: &Model, ahead_min: i32) -> String {
    render(views::status::conditions(model, ahead_min))
}

pub fn entries<'a>(
    model: &Model,
    entries: impl Iterator<Item = &'a Entry>,
    file: &dyn Fn(&FileId) -> String,
    ahead_min: i32,
    has_links: bool,
) -> String {
    render(views::events::log(model, entries, file, ahead_min, has_links))
}

pub fn strip(layers: &[(&str, Vec<usize>)]) -> String {
    render(views::events::histogram(layers))
}

pub mod inspector {
    use shared::wire::rest::PeerSaysOut;

    use super::{FileId, Model, PeerId, render, views};

    pub fn links(model: &Model, report: &PeerSaysOut, other: Option<&PeerId>) -> String {
        render(views::inspector::links(model, report, other))
    }

    pub fn part(model: &Model, index: usize) -> String {
        render(views::inspector::server_component(model, index))
    }

    pub fn files(model: &Model, peer: &PeerId, name: &dyn Fn(&FileId) -> String) -> String {
        render(views::inspector::files(model, peer, name))
    }

    pub fn counters(report: &PeerSaysOut) -> String {
        render(views::inspector::counters(report))
    }
}

pub mod lab {
    use shared::wire::lab::{DeadlockOut, RaceOut, TurnsOut};

    use super::{render, views};
    use crate::model::lab::LabView;

    pub fn lanes(lab: &LabView) -> String {
        render(views::lab::lanes(lab))
    }

    pub fn log(lab: &LabView) -> String {
        render(views::lab::log(lab))
    }

    pub fn race(results: &[RaceOut]) -> String {
        render(views::lab::race(results))
    }

    pub fn turns(results: &[TurnsOut]) -> String {
        render(views::lab::turns(results))
    }

    pub fn deadlocks(results: &[DeadlockOut]) -> String {
        render(views::lab::deadlocks(results))
    }

    pub fn interleavings(taken: &[usize]) -> String {
        render(views::lab::interleavings(taken))
    }
}

pub mod upload {
    use leptos::prelude::*;

    use super::{render, views};
    use crate::model::trace::Trace;

    pub fn steps(trace: &Trace, lane: &str) -> String {
        render((views::upload::steps(trace), view! { <div class="lane low" aria-hidden="true" inner_html=lane></div> }))
    }
}
