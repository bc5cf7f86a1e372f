//! Released items that the product does not use. Each converts into or calls its current counterpart.

pub(crate) mod aliases;

pub(crate) mod file_row {
    use leptos::prelude::*;
    use shared::ids::UserId;
    use shared::wire::rest::FileOut;

    use crate::components::file_row::{FileActions, FileTableRow, FileTableRowProps};
    pub use crate::components::file_row::{action_controls as deeds, last_found as kept};
    use crate::components::reactive::{Content, Text};

    /// Wraps [`FileTableRow`] and takes the replication status as HTML.
    #[component]
    pub fn FileRow(
        file: Signal<FileOut>,
        user: Signal<UserId>,
        spread: Text,
        api: String,
        actions: FileActions,
    ) -> impl IntoView {
        drop(api); // rows have no curl commands
        let spread = Content::Html(spread);
        FileTableRow(FileTableRowProps { file, user, spread, actions })
    }
}

pub(crate) mod peer_row {
    use dashboard::views::status::state_label;
    use leptos::prelude::*;
    use shared::ids::PeerId;
    use shared::wire::event::PeerState;

    use crate::components::peer_graph::SelectedPeers;
    use crate::components::peer_row::{PeerActions, PeerTableRow, PeerTableRowProps, curl_lines};
    use crate::components::reactive::{Content, Text, text};
    use crate::components::shell_commands::Curl;

    /// Wraps [`PeerTableRow`] and takes the peer's details as HTML.
    #[component]
    pub fn PeerRow(
        peer: PeerId,
        state: Memo<PeerState>,
        choose_it: String,
        facts: Text,
        chosen: SelectedPeers,
        api: String,
        actions: PeerActions,
    ) -> impl IntoView {
        let facts = Content::Html(facts);
        let state_name = text(move || state_label(state.get()));
        let choose_it = text(move || choose_it.clone());
        let lines = Signal::derive(move || curl_lines(&api, peer, state.get()));
        let row = PeerTableRow(PeerTableRowProps { peer, state, state_name, choose_it, facts, chosen, actions });
        view! { {row}<tr class="panel"><td colspan="3"><Curl lines=lines /></td></tr> }
    }
}

pub(crate) mod playback_screen {
    use leptos::callback::Callback;
    use leptos::prelude::*;
    use shared::ids::FileId;

    use crate::components::peer_graph::SelectedPeers;
    use crate::components::playback_screen::{PlaybackScreen, PlaybackScreenProps};
    use crate::components::player::Controls;
    use crate::components::reactive::{Content, Text};

    /// Wraps [`PlaybackScreen`] and takes the histogram as HTML.
    #[component]
    pub fn Screen(
        controls: Controls,
        name: Callback<FileId, String>,
        has_bytes: bool,
        file: Signal<Option<FileId>>,
        clock: Text,
        #[prop(optional)] strip: Option<Text>,
        #[prop(optional)] more: Option<AnyView>,
        chosen: SelectedPeers,
    ) -> impl IntoView {
        let strip = strip.map(Content::Html);
        PlaybackScreen(PlaybackScreenProps { controls, name, has_bytes, file, clock, strip, more, chosen })
    }
}

pub(crate) mod upload {
    pub use crate::components::upload::picker::{UploadPicker, UploadPickerProps, collect};
}
