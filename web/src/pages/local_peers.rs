//! The buttons that start, stop and restart the peers in the server's process.

use dashboard::api::RestError;
use leptos::prelude::*;
use shared::ids::{PeerId, UserId};
use shared::wire::event::PeerState;
use shared::wire::rest::PeerAction;

use crate::components::action::{ActionButton, request};
use crate::components::reactive::{Part, part, text};
use crate::rest;
use crate::session::Session;

pub(super) fn start_button(session: Session) -> AnyView {
    let start = request(async |user| Ok(format!("Started temporary peer {}.", rest::start_peer(&user).await?.addr)));
    view! { <ActionButton session=session label=text(|| "Start a peer") request=start class="quiet experiment" testid="peer-start" /> }
        .into_any()
}

/// Renders Leave and Kill for a running peer, or Rejoin for a stopped one.
pub(super) fn buttons(session: Session, peer: PeerId, state: Memo<PeerState>) -> Part {
    let is_busy = RwSignal::new(false);
    let button = move |label: &'static str, testid: &'static str, action: Option<PeerAction>| {
        let send = request(move |user| change(session, user, vec![peer], action));
        view! { <ActionButton session=session label=text(move || label) request=send class="quiet experiment" testid=testid is_busy=is_busy /> }
    };
    part(move || match state.get() {
        PeerState::Up | PeerState::Frozen | PeerState::StandsBy => {
            Some((button("Leave", "peer-leave", None), button("Kill", "peer-kill", Some(PeerAction::Kill))).into_any())
        }
        PeerState::Left | PeerState::Killed => {
            Some(button("Rejoin", "peer-rejoin", Some(PeerAction::Rejoin)).into_any())
        }
        PeerState::Origin | PeerState::Remote | PeerState::Unknown => None,
    })
}

/// Applies `action` to each peer, or without one makes it leave. Returns the notice of success, or the first error.
pub(super) async fn change(
    session: Session,
    user: UserId,
    peers: Vec<PeerId>,
    action: Option<PeerAction>,
) -> Result<String, RestError> {
    let subject = match peers.as_slice() {
        [only] => session.model.with_untracked(|model| model.peer_label(only)),
        several => format!("{} peers", several.len()),
    };

    let mut result = Ok(());
    for peer in peers {
        result = result.and(match action {
            Some(action) => rest::act_on_peer(&user, peer, action).await,
            None => rest::leave_peer(&user, peer).await,
        });
    }

    let outcome = match action {
        Some(PeerAction::Kill) => format!("Killed {subject}."),
        Some(PeerAction::Rejoin) => format!("{subject} rejoined."),
        None => format!("{subject} left."),
    };
    result.map(|()| outcome)
}
