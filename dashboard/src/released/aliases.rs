//! The names of release 0.1.0, by the module that re-exports them.

pub(crate) mod api {
    pub use crate::api::{base_url as address, response_error as refusal};
}

pub(crate) mod interleavings {
    pub use crate::interleavings::has_step_left as may_go_on;
}

pub(crate) mod layout_scene {
    pub use crate::layout::scene::{
        ComponentNode as Station, PeerProgress as Told, Propagation as Wave, SelectionKind as Pointed,
        ServerComponent as Part,
    };
}

pub(crate) mod lessons {
    pub use crate::lessons::{LessonContext as Seen, restart_hint as still_down};
}

pub(crate) mod root {
    #[cfg(feature = "views")]
    pub use crate::released::html;
    pub use crate::released::terminal;
    pub use crate::{playback as film, route as place, timeline as lane, topology as picture};
}

pub(crate) mod model {
    pub use crate::model::trace as way;
}

pub(crate) mod model_lab {
    pub use crate::model::lab::{step_category as mood, step_label as words};
}

pub(crate) mod model_trace {
    pub use crate::model::trace::{
        Trace as Way, pending_downloads as copies_on_their_way, reach_summary as reach_words,
    };
}

pub(crate) mod model_upload {
    pub use crate::model::upload::{SpeedMeter as Meter, remaining_secs as left_s};
}

pub(crate) mod playback {
    pub use crate::playback::Playback as Film;
}

pub(crate) mod route {
    pub use crate::route::Tab as Place;
}

pub(crate) mod simulation {
    pub use crate::simulation::{ManualAction as Deed, SimulationParams as Setting};
}

pub(crate) mod timeline {
    pub use crate::timeline::Timeline as Lane;
}

pub(crate) mod topology {
    pub use crate::topology::{has_trace_data as is_told, server_components as parts};
}
