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

pub(crate) mod fleet {
    #![expect(clippy::missing_errors_doc, reason = "each function fails like the one that it calls")]

    use dashboard::api::RestError;
    use shared::ids::FileId;
    use shared::wire::fleet::{MachineOut, RolloutOut};

    use crate::rest::fleet::{Page, deliveries, delivery, roster};

    pub async fn machines() -> Result<Vec<MachineOut>, RestError> {
        Ok(roster().await?.into_iter().map(Into::into).collect())
    }

    pub async fn rollout(file: &FileId) -> Result<RolloutOut, RestError> {
        delivery(file).await.map(Into::into)
    }

    pub async fn rollouts(query: &str) -> Result<Page<RolloutOut>, RestError> {
        let Page { items, next } = deliveries(query).await?;
        Ok(Page { items: items.into_iter().map(Into::into).collect(), next })
    }
}

pub(crate) mod rest {
    use dashboard::api::RestError;
    use shared::ids::UserId;
    use shared::wire::identity::IdentityOut;
    use shared::wire::rest::{HoldersOut, MeOut};
    use wasm_bindgen::JsCast;
    use wasm_bindgen_futures::JsFuture;

    use crate::rest::request::ApiRequest;
    use crate::rest::{browser_error, file_path, get_json, save_url};

    /// Fetches the signed-in user and role.
    ///
    /// # Errors
    /// Fails if the server is unreachable or rejects the request.
    pub async fn identity() -> Result<MeOut, RestError> {
        let IdentityOut { user, role, reads_only, authenticated, no_experiments, .. } =
            crate::rest::fleet::identity().await?;
        Ok(MeOut { user, role, reads_only, authenticated, no_experiments })
    }

    /// Queries how much of a file's content each peer holds.
    ///
    /// # Errors
    /// Fails if the server is unreachable or rejects the request.
    pub async fn holders(user: &UserId, id: &str) -> Result<HoldersOut, RestError> {
        get_json(&format!("{}/holders", file_path(id)), user).await
    }

    /// Downloads the content at `path` into memory and saves it as `name`. Suitable only for small responses.
    ///
    /// # Errors
    /// Fails if the server is unreachable or rejects the request.
    pub async fn download(user: &UserId, path: &str, name: &str) -> Result<(), RestError> {
        let response = ApiRequest::new("GET", path, user).send().await?;
        let blob = response.blob().map_err(|error| browser_error(&error))?;
        let blob = JsFuture::from(blob).await.map_err(|error| browser_error(&error))?;
        save(&blob.unchecked_into(), name)
    }

    /// Saves a blob as a download.
    fn save(blob: &web_sys::Blob, name: &str) -> Result<(), RestError> {
        let url = web_sys::Url::create_object_url_with_blob(blob).map_err(|error| browser_error(&error))?;
        save_url(&url, name)?;
        // The browser holds its own reference to the blob by now.
        web_sys::Url::revoke_object_url(&url).map_err(|error| browser_error(&error))
    }
}

pub(crate) mod rest_upload {
    use dashboard::api::RestError;
    use shared::ids::UserId;
    use web_sys::File;

    use crate::rest::browser_error;
    use crate::rest::upload::{Progress, Running, Target, Terms, send};

    /// Starts an upload. `report` receives its progress and must not drop the [`Running`] from within the callback.
    ///
    /// # Errors
    /// Fails if the browser cannot start the request.
    pub fn start(
        target: &Target,
        user: &UserId,
        file: &File,
        report: impl Fn(Progress) + Clone + 'static,
    ) -> Result<Running, RestError> {
        send(target, user, file, &file.name(), &Terms::default(), report).map_err(|error| browser_error(&error))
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
