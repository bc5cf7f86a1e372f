//! One-line system status, with problems listed first.

use shared::ids::PeerId;
use shared::wire::event::{PartState, PeerState};
use shared::wire::overview::Overview;
use shared::wire::peer_view::PeerView;

use crate::format::{self, counted};
use crate::model::Model;
use crate::model::is_isolated;

/// The status line at the top of the dashboard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Headline {
    pub words: String,
    pub is_alarm: bool,
}

impl Headline {
    /// Summarises the model. Returns `None` before the first snapshot.
    pub fn of(model: &Model) -> Option<Self> {
        let overview = model.overview()?;
        let injected = u64::try_from(overview.faults.len()).unwrap_or(u64::MAX);
        let injected = (injected > 0).then(|| format!("{} injected", counted(injected, "fault")));
        let alarm = |words: String| {
            let words = [Some(words), injected.clone()].into_iter().flatten().collect::<Vec<_>>().join(" · ");
            Self { words, is_alarm: true }
        };
        let waiting = model.outbox().map_or(0, |outbox| outbox.waiting);
        Some(match (unavailable_component(overview), overview.conditions.keys().next()) {
            (Some(part), _) => {
                let time =
                    model.away_s().filter(|count| *count > 0).map(|count| format!(" for {}", format::seconds(count)));
                let outage = format!("{part} unreachable{}", time.unwrap_or_default());
                alarm(match waiting {
                    0 => format!("{outage}; uploads are still accepted"),
                    count => format!("{outage}; {} safe in the outbox", changes_are(count)),
                })
            }
            (None, Some(condition)) => alarm(capitalised(&condition.to_string())),
            (None, None) => match unavailable_peers(model, overview) {
                Some(unavailable) => alarm(format!("{unavailable} · {}", peers(overview).words)),
                None if injected.is_some() => alarm(peers(overview).words),
                None => peers(overview),
            },
        })
    }
}

/// Describes killed, frozen and isolated peers: by name if there is one, otherwise as counts.
fn unavailable_peers(model: &Model, overview: &Overview) -> Option<String> {
    let status = |(peer, view): (&PeerId, &PeerView)| match view.state {
        PeerState::Killed => Some((*peer, "down")),
        PeerState::Frozen => Some((*peer, "frozen")),
        _ if is_isolated(overview, peer) => Some((*peer, "isolated")),
        _ => None,
    };
    let unavailable: Vec<(PeerId, &str)> = overview.peers.iter().filter_map(status).collect();
    if let [(only, status)] = unavailable.as_slice() {
        return Some(format!("{} is {status}", model.peer_label(only)));
    }
    let mut words = String::new();
    for status in ["down", "frozen", "isolated"] {
        match unavailable.iter().filter(|(_, other)| *other == status).count() {
            0 => {}
            count if !words.is_empty() => words = format!("{words}, {count} {status}"),
            1 => words = format!("1 peer is {status}"),
            count => words = format!("{count} peers are {status}"),
        }
    }
    Some(words).filter(|words| !words.is_empty())
}

fn changes_are(count: u64) -> String {
    format!("{} {}", counted(count, "change"), if count == 1 { "is" } else { "are" })
}

/// Returns the name of the first unavailable server component.
fn unavailable_component(overview: &Overview) -> Option<&'static str> {
    let is_down = |state: &PartState| matches!(state, PartState::Down { .. });
    let parts = [(overview.broker.as_ref(), "Broker"), (overview.bridge.as_ref(), "Bridge")];
    parts.into_iter().find(|(state, _)| state.is_some_and(is_down)).map(|(_, name)| name)
}

fn peers(overview: &Overview) -> Headline {
    let count = |state| overview.peers.values().filter(|view| view.state == state).count();
    let remote = count(PeerState::Remote) + count(PeerState::Unknown);
    let (up, down) = (count(PeerState::Up), count(PeerState::Killed) + count(PeerState::Frozen));
    if up + down + remote == 0 {
        return Headline { words: "No peers yet".to_owned(), is_alarm: false };
    }
    // Killed and frozen peers may still count deleted files.
    let running = overview.peers.values().filter(|view| view.state == PeerState::Up);
    let files = running.filter_map(|view| view.files).max();
    let files = files.map(|files| format!(" · {}", counted(files.into(), "file"))).unwrap_or_default();
    let peer = |count| counted(u64::try_from(count).unwrap_or(u64::MAX), "peer");
    let mut words = format!("{up} of {} up", peer(up + down));
    if remote > 0 {
        words = format!("{words}, {remote} remote");
    }
    Headline { words: format!("{words}{files}"), is_alarm: down > 0 }
}

fn capitalised(words: &str) -> String {
    let (first, rest) = words.split_at_checked(1).unwrap_or(("", words));
    format!("{}{rest}", first.to_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use shared::wire::condition::Condition;
    use shared::wire::event::{Entry, Event};
    use shared::wire::fault::{Fault, FaultKind};
    use shared::wire::stream::{OutboxView, StreamFrame};

    use super::*;

    fn headline_after(events: impl IntoIterator<Item = Event>, waiting: u64) -> (String, bool) {
        let mut model = Model::default();
        let overview = Overview { broker: Some(PartState::Up), ..Overview::new(10, false) };
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        let entries: Vec<_> = (1..).zip(events).map(|(seq, event)| Entry { seq, at_ms: seq, event }).collect();
        let seq = entries.last().map_or(0, |entry| entry.seq);
        model.apply(StreamFrame::Batch { entries }, true).unwrap();
        let outbox = Some(OutboxView { waiting, set_aside: 0 });
        model.apply(StreamFrame::Heartbeat { at_ms: 12_000, seq, outbox }, true).unwrap();
        let Headline { words, is_alarm } = Headline::of(&model).unwrap();
        (words, is_alarm)
    }

    #[test]
    fn problems_are_listed_first() {
        let started = |n: u8| Event::PeerStarted {
            peer: PeerId([n; 32]),
            addr: ([127, 0, 0, 1], 9000 + u16::from(n)).into(),
            files: 3,
        };
        let killed = || Event::PeerStopped { peer: PeerId([2; 32]), state: PeerState::Killed };
        let fault = || Event::ConditionRaised { condition: Condition::DiskFull, detail: String::new() };
        let freeze = || Fault {
            kind: FaultKind::Freeze,
            peers: [PeerId([2; 32])].into(),
            others: None,
            latency_ms: 0,
            lost_percent: 0,
        };
        let freeze = || Event::FaultMade { number: 1, fault: freeze() };
        let outage = || Event::Broker { state: PartState::Down { reason: String::new() } };
        let expected = |words: &str, is_alarm| (words.to_owned(), is_alarm);
        assert_eq!(headline_after([], 0), expected("No peers yet", false));
        assert_eq!(headline_after([started(1), started(2)], 0), expected("2 of 2 peers up · 3 files", false));
        assert_eq!(
            headline_after([started(1), started(2), killed()], 0),
            expected(":9002 is down · 1 of 2 peers up · 3 files", true)
        );
        assert_eq!(
            headline_after([started(2), killed()], 0),
            expected(":9002 is down · 0 of 1 peer up", true),
            "no running peer reports a file count"
        );
        let cut = |others| Event::FaultMade {
            number: 1,
            fault: Fault {
                kind: FaultKind::Cut,
                others,
                peers: [PeerId([1; 32])].into(),
                latency_ms: 0,
                lost_percent: 0,
            },
        };
        let [off, link] = [None, Some([PeerId([2; 32])].into())]
            .map(|others| headline_after([started(1), started(2), cut(others)], 0));
        assert!(
            off.0.starts_with(":9001 is isolated · ") && link.0.starts_with("2 of 2 peers up · "),
            "{off:?} {link:?}"
        );
        let both = headline_after([started(1), started(2), started(3), killed(), cut(None)], 0).0;
        assert!(both.starts_with("1 peer is down, 1 isolated · 2 of 3 peers up"), "{both}");
        let frozen = expected(":9002 is frozen · 1 of 2 peers up · 3 files · 1 fault injected", true);
        assert_eq!(headline_after([started(1), started(2), freeze()], 0), frozen);
        assert_eq!(headline_after([killed(), fault()], 0), expected("Disk full", true));
        assert_eq!(headline_after([freeze(), fault()], 0), expected("Disk full · 1 fault injected", true));
        assert_eq!(
            headline_after([fault(), outage()], 0),
            expected("Broker unreachable for 11 s; uploads are still accepted", true)
        );
        assert_eq!(
            headline_after([outage()], 2),
            expected("Broker unreachable for 11 s; 2 changes are safe in the outbox", true)
        );
        assert_eq!(Headline::of(&Model::default()), None);
    }
}
