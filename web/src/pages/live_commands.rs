//! The "Copy as curl" control of the Live view.

use leptos::prelude::*;
use shared::ids::{PeerId, UserId};
use shared::wire::event::PeerState;
use shared::wire::rest::{PeerAction, PeerActionIn};

use crate::components::shell_commands::{Command, Curl, as_user};
use crate::session::Session;
use crate::{rest, user};

pub(super) fn control(session: Session) -> AnyView {
    view! { <Curl commands=Signal::derive(move || commands(session)) /> }.into_any()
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
