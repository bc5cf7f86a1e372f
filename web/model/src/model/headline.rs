//! One-line system status, with problems listed first.

use std::cmp::Reverse;

use shared::format::printable;
use shared::ids::PeerId;
use shared::wire::condition::{Condition, Severity};
use shared::wire::event::{PartState, PeerState};
use shared::wire::fleet::MachineState;
use shared::wire::overview::Overview;
use shared::wire::peer_view::PeerView;

use crate::format::{self, counted};
use crate::model::{Model, has_roster, is_isolated, is_unhealthy};

pub(crate) const DEAD_LETTERS: &str = "Dead letters in the outbox";

/// The status line at the top of the dashboard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Headline {
    pub words: String,
    pub is_alarm: bool,
}

/// The problems that the event stream leaves out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attention {
    /// The artifacts that need attention. `None` while the server fails to list them.
    pub names: Option<Vec<String>>,
    /// Phrases such as `web-3 is unhealthy`.
    pub machines: Vec<String>,
    /// Number of the kinds of condition that machines report.
    pub conditions: usize,
    /// Whether the names already account for the failures and the drift that machines report.
    pub covers_reports: bool,
    /// The titles of the server's conditions.
    pub of_server: Vec<(String, Severity)>,
}

/// A problem of a peer that the event stream shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    Failing,
    Offline,
    Stopped,
    Down,
    Frozen,
    Isolated,
}

impl Trouble {
    /// From worst to mildest.
    pub(crate) const ALL: [Self; 6] =
        [Self::Failing, Self::Offline, Self::Stopped, Self::Down, Self::Frozen, Self::Isolated];

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Offline => "offline",
            Self::Stopped => "stopped",
            Self::Down => "down",
            Self::Frozen => "frozen",
            Self::Isolated => "isolated",
        }
    }
}

impl Default for Attention {
    fn default() -> Self {
        Self {
            names: Some(Vec::new()),
            machines: Vec::new(),
            conditions: 0,
            covers_reports: false,
            of_server: Vec::new(),
        }
    }
}

impl Model {
    /// Returns whether that is a change.
    pub fn set_attention(&mut self, attention: Attention) -> bool {
        std::mem::replace(&mut self.attention, attention) != self.attention
    }
}

impl Headline {
    /// Summarises the model. Returns `None` before the first snapshot.
    pub fn of(model: &Model) -> Option<Self> {
        let (problems, counts) = Self::parts(model)?;
        let is_alarm = !problems.is_empty() || !model.overview()?.faults.is_empty();
        Some(Self { words: joined([Some(problems), Some(counts)]), is_alarm })
    }

    /// Returns the length of the list of problems.
    pub fn count_problems(model: &Model) -> usize {
        let Some(overview) = model.overview() else { return 0 };
        let Attention { names, machines, conditions, of_server, .. } = &model.attention;
        let has_dead_letters = model.outbox().is_some_and(|outbox| outbox.set_aside > 0);
        let of_pipeline = [outage(model, overview).is_some(), has_dead_letters];
        let troubles = statuses(model, overview);

        of_pipeline.into_iter().filter(|applies| *applies).count()
            + of_server.len()
            + overview.conditions.keys().filter(|condition| !is_about_machines(**condition)).count()
            + Trouble::ALL.into_iter().filter(|kind| troubles.iter().any(|(_, trouble)| trouble == kind)).count()
            + names.iter().flatten().chain(machines).count()
            + conditions
    }

    /// Returns the line's problems, which may be empty, and its counts.
    pub fn parts(model: &Model) -> Option<(String, String)> {
        let overview = model.overview()?;
        let injected = u64::try_from(overview.faults.len()).unwrap_or(u64::MAX);
        let injected = (injected > 0).then(|| format!("{} injected", counted(injected, "fault")));
        let names = match model.attention.names.as_deref() {
            None => Some("State of the artifacts unknown".to_owned()),
            Some([]) => None,
            Some([only]) => Some(format!("{} needs attention", printable(only))),
            Some(several) => Some(format!("{} artifacts need attention", several.len())),
        };
        let judged = model.attention.machines.iter().cloned().map(Some);
        let unavailable = Some(joined(judged.chain([unavailable_peers(model, overview)]))).filter(|it| !it.is_empty());
        // The names and the machines are more specific than the conditions that they cause.
        let is_explained = |condition: Condition| {
            (model.attention.covers_reports || unavailable.is_some()) && is_about_machines(condition)
        };
        let conditions = overview.conditions.keys().copied().filter(|condition| !is_explained(*condition));
        let conditions = conditions.map(|condition| (capitalised(&condition.to_string()), condition.severity()));
        let condition =
            conditions.chain(model.attention.of_server.clone()).min_by_key(|(_, severity)| Reverse(*severity));
        // Advice must not push a failure out of the line.
        let has_failure = names.is_some() || unavailable.is_some();
        let condition = condition.filter(|(_, severity)| *severity > Severity::Info || !has_failure);
        let server = outage(model, overview)
            .or_else(|| model.outbox().filter(|outbox| outbox.set_aside > 0).map(|_| DEAD_LETTERS.to_owned()))
            .or_else(|| condition.map(|(title, _)| title));
        let counts = if model.is_unlinked() {
            "Not linked to any machines".to_owned()
        } else if has_roster(overview) {
            machines(model, overview)
        } else {
            peers(overview)
        };
        Some((joined([server, names, unavailable]), joined([Some(counts), injected])))
    }
}

/// Returns whether the Machines view has a problem to show.
pub fn has_machine_problems(model: &Model) -> bool {
    model.overview().is_some_and(|overview| {
        let is_exempt = |view: &PeerView| view.machine.as_ref().is_none_or(|machine| model.is_reconnecting(machine));
        overview.peers.values().any(|view| !is_exempt(view) && is_unhealthy(view))
            || overview.conditions.keys().copied().any(is_about_machines)
    })
}

pub(crate) fn is_about_machines(condition: Condition) -> bool {
    matches!(condition, Condition::RolloutFailed | Condition::MachinesOffline | Condition::MachinesUnhealthy)
}

pub(crate) fn joined(parts: impl IntoIterator<Item = Option<String>>) -> String {
    parts.into_iter().flatten().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" · ")
}

pub(crate) fn outage(model: &Model, overview: &Overview) -> Option<String> {
    let time = model.away_s().filter(|count| *count > 0).map(|count| format!(" for {}", format::seconds(count)));
    let outage = format!("{} unreachable{}", unavailable_component(overview)?, time.unwrap_or_default());
    Some(match model.outbox().map_or(0, |outbox| outbox.waiting) {
        0 => format!("{outage}; uploads are still accepted"),
        count => format!("{outage}; {} safe in the outbox", changes_are(count)),
    })
}

/// Returns each peer that is in trouble. A failure counts only if no name accounts for it.
pub(crate) fn statuses(model: &Model, overview: &Overview) -> Vec<(PeerId, Trouble)> {
    let status = |(peer, view): (&PeerId, &PeerView)| {
        let status = match (view.state, view.machine.as_ref().map(|machine| (machine.state, machine.files_failed))) {
            (PeerState::Frozen, _) => Trouble::Frozen,
            _ if view.machine.as_ref().is_some_and(|machine| model.is_reconnecting(machine)) => return None,
            (_, Some((MachineState::Offline, _))) => Trouble::Offline,
            (_, Some((MachineState::Stopped, _))) => Trouble::Stopped,
            (PeerState::Killed, _) => Trouble::Down,
            _ if is_isolated(overview, peer) => Trouble::Isolated,
            (_, Some((_, 1..))) if !model.attention.covers_reports => Trouble::Failing,
            _ => return None,
        };
        Some((*peer, status))
    };
    overview.peers.iter().filter_map(status).collect()
}

/// Describes failing and unavailable peers: by name if there is one, otherwise as counts.
fn unavailable_peers(model: &Model, overview: &Overview) -> Option<String> {
    let noun = if has_roster(overview) { "machine" } else { "peer" };
    let unavailable = statuses(model, overview);
    if let [(only, status)] = unavailable.as_slice() {
        return Some(format!("{} is {}", model.peer_label(only), status.word()));
    }
    let mut words = String::new();
    for trouble in Trouble::ALL {
        let status = trouble.word();
        match unavailable.iter().filter(|(_, other)| *other == trouble).count() {
            0 => {}
            count if !words.is_empty() => words = format!("{words}, {count} {status}"),
            1 => words = format!("1 {noun} is {status}"),
            count => words = format!("{count} {noun}s are {status}"),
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

fn machines(model: &Model, overview: &Overview) -> String {
    let counts = overview.machine_counts();
    let online = overview.machines().filter(|(_, machine)| machine.state == MachineState::Online);
    let files = online.map(|(_, machine)| machine.files).max().map(|files| counted(files.into(), "file"));
    let reconnecting = match overview.machines().filter(|(_, machine)| model.is_reconnecting(machine)).count() {
        0 => String::new(),
        count => format!(", {count} reconnecting"),
    };
    let total = counted(counts.total().into(), "machine");
    joined([Some(format!("{} of {total} online{reconnecting}", counts.online)), files])
}

fn peers(overview: &Overview) -> String {
    let count = |state| overview.peers.values().filter(|view| view.state == state).count();
    let remote = count(PeerState::Remote) + count(PeerState::Unknown);
    let (up, down) = (count(PeerState::Up), count(PeerState::Killed) + count(PeerState::Frozen));
    if up + down + remote == 0 {
        return "No peers yet".to_owned();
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
    format!("{words}{files}")
}

pub(crate) fn capitalised(words: &str) -> String {
    let (first, rest) = words.split_at_checked(1).unwrap_or(("", words));
    format!("{}{rest}", first.to_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use shared::wire::event::{Entry, Event};
    use shared::wire::fault::{Fault, FaultKind};
    use shared::wire::stream::{OutboxView, StreamFrame};

    use super::*;
    use crate::model::testing::Fleet;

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
        assert_eq!(headline_after([], 0), expected("Not linked to any machines", false));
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
        for (events, waiting, problem) in [
            ([fault(), fault()], 0, "Disk full"),
            ([fault(), outage()], 0, "Broker unreachable for 11 s; uploads are still accepted"),
            ([fault(), outage()], 2, "Broker unreachable for 11 s; 2 changes are safe in the outbox"),
        ] {
            let headline = headline_after(events.into_iter().chain([started(1)]), waiting);
            assert_eq!(headline, (format!("{problem} · 1 of 1 peer up · 3 files"), true));
        }
        assert_eq!(Headline::of(&Model::default()), None);
    }

    #[test]
    fn counts_come_from_the_roster() {
        let fleet = Fleet::of(14);
        let words = "14 of 14 machines online · 1 file".to_owned();
        assert_eq!(Headline::of(&fleet.model), Some(Headline { words, is_alarm: false }));
        assert!(!has_machine_problems(&fleet.model));
    }

    #[test]
    fn machine_problems_raise_an_alarm_and_keep_the_counts() {
        let alarm = |words: &str| Some(Headline { words: words.to_owned(), is_alarm: true });
        let mut fleet = Fleet::of(5);
        fleet.set_state(1, MachineState::Stopped);
        assert_eq!(Headline::of(&fleet.model), alarm("web-1 is stopped · 4 of 5 machines online · 1 file"));
        assert!(has_machine_problems(&fleet.model));
        fleet.set_state(2, MachineState::Offline);
        (3..=4).for_each(|n| fleet.report(n, |machine| machine.files_failed = 1));
        fleet.emit(Event::ConditionRaised { condition: Condition::RolloutFailed, detail: String::new() });
        let expected = alarm("2 machines are failing, 1 offline, 1 stopped · 3 of 5 machines online · 1 file");
        assert_eq!(Headline::of(&fleet.model), expected);
        let attention = Attention { names: Some(vec![String::new(); 2]), covers_reports: true, ..Attention::default() };
        fleet.model.set_attention(Attention {
            of_server: vec![("Notifications failing".to_owned(), Severity::Warning)],
            ..attention
        });
        let problems = "Notifications failing · 2 artifacts need attention · 1 machine is offline, 1 stopped";
        assert_eq!(Headline::parts(&fleet.model).unwrap().0, problems);
    }
}
