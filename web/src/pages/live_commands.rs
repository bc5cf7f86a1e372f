//! The "Copy as curl" control of the Live view.

use leptos::prelude::*;
use shared::ids::{PeerId, UserId};
use shared::wire::event::PeerState;
use shared::wire::rest::{PeerAction, PeerActionIn};

use crate::components::lazy::{Later, Loader};
use crate::components::reactive::flag;
use crate::components::shell_commands::{Command, as_user, curl_list};
use crate::session::Session;
use crate::{rest, user};

/// Loads [`list`], which is not part of the first load.
#[derive(Clone, Copy)]
pub(crate) struct LiveCommands(pub(crate) Loader);

pub(super) fn control(session: Session) -> AnyView {
    let was_opened = RwSignal::new(false);
    let list = use_context().map(|LiveCommands(loader)| {
        view! { <Later session=session is_shown=flag(move || was_opened.get()) fetch=loader /> }.into_any()
    });
    view! { <details class="curl" on:toggle=move |_| was_opened.set(true)><summary>"Copy as curl"</summary>{list}</details> }
        .into_any()
}

pub(crate) fn list(session: Session) -> AnyView {
    curl_list(Signal::derive(move || commands(session)))
}

pub(super) fn upload(user: &UserId) -> Command {
    Command::curl(
        "Upload a file. Replace FILE with its path.",
        &format!("{} -F uploaded=@FILE", as_user(user)),
        "/files",
    )
}

/// Returns the commands that upload, follow the traced file, and list and change peers, as far as the role allows.
fn commands(session: Session) -> Vec<Command> {
    let mut commands = Vec::new();
    if user::permissions().write_files {
        commands.push(upload(&session.user.get()));
    }
    if let Some(file) = session.traced_file() {
        commands.push(Command::curl("Show the delivery of the traced file", "", &rest::fleet::rollout_path(&file)));
    }
    commands.push(Command::curl("List the local peers", "", "/peers"));

    if user::may_experiment() {
        commands.push(Command::curl("Start a peer", "-X POST", "/peers"));
        if let Some(peer) = session.chosen.with(|chosen| chosen.first().copied())
            && let Some(state) = session.model.with(|model| Some(model.overview()?.peers.get(&peer)?.state))
        {
            commands.extend(of_peer(peer, state));
        }
    }
    commands
}

fn of_peer(peer: PeerId, state: PeerState) -> Vec<Command> {
    let path = format!("/peers/{peer}");
    let act = |label, action| Command::post(label, "", &PeerActionIn { action }, &format!("{path}/actions"));
    match state {
        PeerState::Up | PeerState::Frozen | PeerState::StandsBy => vec![
            Command::curl("Make the selected peer leave", "-X DELETE", &path),
            act("Kill the selected peer", PeerAction::Kill),
        ],
        PeerState::Left | PeerState::Killed => vec![act("Make the selected peer rejoin", PeerAction::Rejoin)],
        PeerState::Origin | PeerState::Remote | PeerState::Unknown => Vec::new(),
    }
}
