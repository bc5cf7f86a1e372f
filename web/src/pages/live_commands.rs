//! The "Copy as curl" control of the Live view.

use dashboard::format;
use leptos::prelude::*;

use crate::components::peer_row::curl_lines;
use crate::components::shell_commands::Curl;
use crate::session::Session;
use crate::{rest, server_url, user};

pub(super) fn control(session: Session) -> AnyView {
    view! { <Curl lines=Signal::derive(move || commands(session)) /> }.into_any()
}

/// Returns the commands that upload, follow the traced file, and list and change peers, as far as the role allows.
fn commands(session: Session) -> Vec<String> {
    let api = server_url::api();
    let mut lines = Vec::new();
    if user::permissions().write_files {
        lines.push(format!("curl {} -F uploaded=@FILE {api}/files", user::curl_auth(&session.user.get())));
    }
    let delivery = session.traced_file().map(|file| format!("{api}{}", rest::fleet::rollout_path(&file)));
    lines.extend(delivery.map(|url| format!("curl {}", format::quoted(&url))));
    lines.push(format!("curl {api}/peers"));
    if user::may_experiment() {
        lines.push(format!("curl -X POST {api}/peers"));
        if let Some(peer) = session.chosen.with(|chosen| chosen.first().copied())
            && let Some(state) = session.model.with(|model| Some(model.overview()?.peers.get(&peer)?.state))
        {
            lines.extend(curl_lines(&api, peer, state));
        }
    }
    lines
}
