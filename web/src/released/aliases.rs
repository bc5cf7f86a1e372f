//! The names of release 0.1.0, by the module that re-exports them.

pub(crate) mod components {
    pub use crate::components::{
        dropdown as choice, lazy as later, playback_screen as screen, reactive as changing, shell_commands as commands,
    };
}

pub(crate) mod components_focus {
    pub use crate::components::focus::{
        by_id as named, focus_without_scroll as focus_unseen, scroll_into_view as show_soon,
    };
}

pub(crate) mod components_lazy {
    pub use crate::components::lazy::{Constructor as Make, Loader as Fetch};
}

pub(crate) mod components_peer_graph {
    pub use crate::components::peer_graph::{SelectedPeers as Chosen, selection as pointing};
}

pub(crate) mod components_peer_graph_paint {
    pub use crate::components::peer_graph::paint::{FrameParams as Moment, background as ground};
}

pub(crate) mod components_reactive {
    pub use crate::components::reactive::frames_while_visible as news_at;
}

pub(crate) mod root {
    pub use crate::{lazy_modules as parts, recent_frames as heard, server_url as address};
}

pub(crate) mod pages {
    pub use crate::pages::requests as calls;
}

pub(crate) mod pages_requests {
    pub use crate::pages::requests::{RequestScope as Calls, Throttle as Pace};
}

pub(crate) mod recent_frames {
    pub use crate::recent_frames::RecentFrames as Heard;
}

pub(crate) mod rest {
    pub use crate::rest::{
        inject_fault as make_fault, is_authenticated as is_let_in, peer_report as peer_says, repair as mend,
    };
}

pub(crate) mod rest_upload {
    pub use crate::rest::upload::byte_count as whole;
}

pub(crate) mod server_url {
    pub use crate::server_url::fragment as place;
}

pub(crate) mod session {
    pub use crate::session::utc_offset_min as ahead_min;
}

pub(crate) mod user {
    pub use crate::user::{curl_auth as curl_who, parse_user as user_named};
}
