//! Guided lessons on the running system. A step completes when the server's events show its result.

use shared::ids::PeerId;
use shared::wire::event::{Event, PartState, PeerState};
use shared::wire::fault::FaultKind;
use shared::wire::file_view::FileView;
use shared::wire::fleet::MachineState;
use shared::wire::overview::Overview;
use shared::wire::peer_view::PeerView;
use shared::wire::queue::ChangeKind;

use crate::model::rollout::announced_count;
use crate::model::{Model, has_roster};
use crate::route::Tab;

#[derive(Debug, Clone, Copy)]
pub struct Lesson {
    pub name: &'static str,
    /// Whether it injects faults or runs the lab. The others only upload.
    pub needs_admin: bool,
    pub steps: &'static [Step],
}

#[derive(Debug, Clone, Copy)]
pub struct Step {
    /// Returns the instruction, which names only buttons that the page has.
    words: fn(&LessonContext<'_>, &Overview) -> &'static str,
    /// The dashboard tab on which the step is performed.
    pub place: Tab,
    is_done: fn(&LessonContext<'_>, &Overview, u64) -> bool,
}

/// Dashboard state against which lesson steps are checked.
#[derive(Debug, Clone, Copy)]
pub struct LessonContext<'a> {
    pub model: &'a Model,
    /// Whether the graph shows a file's propagation rings.
    pub has_rings: bool,
    /// Whether the user has the buttons that change local peers.
    pub may_experiment: bool,
}

/// The user's progress through a lesson.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Number of completed steps.
    pub done: usize,
    /// Start of the current step, in Unix milliseconds on the server's clock.
    pub since_ms: u64,
}

/// Time allowed for an update to reach every peer in a healthy overlay. The slowest observed took about a second.
const PROPAGATION_TIMEOUT_MS: u64 = 1500;

/// Maximum number of peers that a hint names.
const MAX_NAMES: usize = 5;
/// The graph offers Ripple and Hops only once the server has stored a file.
const UPLOAD_FIRST: &str = "First upload a file: drop it anywhere on the page.";
const KILL_LESSON: &str = "Kill the first-hop peer";
const PARTITION_LESSON: &str = "Partition and heal";

pub const LESSONS: [Lesson; 5] = [
    Lesson {
        name: "Updates spread by gossip",
        needs_admin: false,
        steps: &[
            Step {
                words: |_, _| "Upload a file: drop it anywhere on the page.",
                place: Tab::Live,
                is_done: |_, known, since_ms| latest_upload(known, since_ms).is_some(),
            },
            Step {
                words: |seen, _| match seen.model.latest_file() {
                    Some(_) => {
                        "Press Ripple. The update starts at the server in the centre, and passes from peer to \
                     peer. Peers further from the centre received it later. Wait until every peer has it."
                    }
                    None => UPLOAD_FIRST,
                },
                place: Tab::Live,
                is_done: |seen, known, _| {
                    seen.has_rings && latest_upload(known, 0).is_some_and(|view| is_everywhere(known, view))
                },
            },
        ],
    },
    Lesson {
        name: KILL_LESSON,
        needs_admin: false,
        steps: &[
            Step {
                words: |seen, known| match seen.model.latest_file() {
                    Some(_) if seen.may_experiment && known.running() > 0 => {
                        "Press Hops, and find a peer on the first \
                     ring, which received the update first. Press Kill in its row, or run kill -9 on its process."
                    }
                    Some(_) => {
                        "Press Hops, and find a machine on the first ring, which received the update first. Run \
                     kill -9 on its grapevine peer process."
                    }
                    None => UPLOAD_FIRST,
                },
                place: Tab::Live,
                is_done: |_, known, since_ms| {
                    has_happened(known, since_ms, |event| {
                        stopped_peer(event).is_some_and(|peer| is_killed_first_hop(known, peer))
                    })
                },
            },
            Step {
                words: |_, _| "Upload another file. The remaining peers route the update around the killed peer.",
                place: Tab::Live,
                is_done: |_, known, since_ms| {
                    latest_upload(known, since_ms).is_some_and(|view| behind(known, view) == Some(0))
                },
            },
            Step {
                words: |seen, known| match count(known, PeerState::Killed) {
                    1.. if seen.may_experiment => {
                        "Press Rejoin on the killed peer. It compares catalogues with its \
                     neighbours and fetches the updates it missed."
                    }
                    _ => {
                        "Start the killed peer again. It compares catalogues with its neighbours and fetches the \
                     updates it missed."
                    }
                },
                place: Tab::Live,
                is_done: |_, known, _| {
                    count(known, PeerState::Killed) == 0
                        && latest_upload(known, 0).is_some_and(|view| is_everywhere(known, view))
                },
            },
        ],
    },
    Lesson {
        name: PARTITION_LESSON,
        needs_admin: true,
        steps: &[
            Step {
                words: |_, known| match known.running() {
                    2.. => "Select two local peers (tick them in the list or Shift-click them) and press Isolate.",
                    _ => "Wait until two local peers are running.",
                },
                place: Tab::Live,
                is_done: |_, known, since_ms| {
                    has_happened(known, since_ms, |event| match event {
                        Event::FaultMade { fault, .. } => fault.kind == FaultKind::Cut && fault.peers.len() > 1,
                        _ => false,
                    })
                },
            },
            Step {
                words: |_, _| "Upload a file. Only one side receives it. Links across the partition time out.",
                place: Tab::Live,
                is_done: |_, known, since_ms| {
                    let parted = |view: &FileView| {
                        let is_late =
                            view.stored_ms.is_some_and(|stored_ms| now_ms(known) > stored_ms + PROPAGATION_TIMEOUT_MS);
                        is_late && (behind(known, view) > Some(0) || view.reach(&known.peers).behind > 0)
                    };
                    latest_upload(known, since_ms).is_some_and(parted)
                },
            },
            Step {
                words: |_, known| match known.faults.len() {
                    0 => "With the partition healed, the peers reconnect and their catalogues converge.",
                    _ => "Press Heal. The peers reconnect and their catalogues converge.",
                },
                place: Tab::Live,
                is_done: |_, known, _| {
                    known.faults.is_empty() && latest_upload(known, 0).is_some_and(|view| is_everywhere(known, view))
                },
            },
        ],
    },
    Lesson {
        name: "Upload during a broker outage (needs RabbitMQ)",
        needs_admin: false,
        steps: &[
            Step {
                words: |_, _| {
                    "Start the server with RabbitMQ (grapevine serve --amqp-url URL), then stop the broker: \
                 rabbitmqctl stop_app."
                },
                place: Tab::Live,
                is_done: |_, known, _| matches!(known.broker, Some(PartState::Down { .. })),
            },
            Step {
                words: |_, _| "Upload a file. The server stores it and keeps the update in its outbox.",
                place: Tab::Live,
                is_done: |seen, _, _| seen.model.outbox().is_some_and(|outbox| outbox.waiting > 0),
            },
            Step {
                words: |_, _| "Restart the broker: rabbitmqctl start_app. The queued update reaches the peers.",
                place: Tab::Live,
                is_done: |seen, known, _| {
                    let is_empty = seen.model.outbox().is_some_and(|outbox| outbox.waiting == 0);
                    is_empty && latest_upload(known, 0).is_some_and(|view| is_everywhere(known, view))
                },
            },
        ],
    },
    Lesson {
        name: "A race condition and its fixes",
        needs_admin: true,
        steps: &[
            Step {
                words: |_, _| {
                    "Run the lab. Threads increment a shared counter; with a separate load and store, some \
                 increments are lost."
                },
                place: Tab::Lab,
                is_done: |seen, _, since_ms| {
                    seen.model.lab().began_ms > since_ms && seen.model.lab().race.iter().any(|race| race.lost > 0)
                },
            },
            Step {
                words: |_, _| "Wait for the other methods, which lose no increments. The steps below show why.",
                place: Tab::Lab,
                is_done: |seen, _, _| {
                    let lab = seen.model.lab();
                    lab.finished && lab.race.iter().filter(|race| race.lost == 0).count() > 1
                },
            },
        ],
    },
];

impl Step {
    /// Returns the instruction, which is empty before the first snapshot.
    pub fn words(&self, context: &LessonContext<'_>) -> &'static str {
        context.model.overview().map_or("", |overview| (self.words)(context, overview))
    }
}

impl Progress {
    /// Advances to the next step if the current one is complete. Completed steps are never undone.
    #[must_use]
    pub fn go_on(self, lesson: &Lesson, context: &LessonContext<'_>) -> Self {
        let (Some(overview), Some(step)) = (context.model.overview(), lesson.steps.get(self.done)) else { return self };
        if self.since_ms == 0 {
            return Self { since_ms: now_ms(overview).max(1), ..self };
        }
        if (step.is_done)(context, overview, self.since_ms) {
            return Self { done: self.done + 1, since_ms: now_ms(overview) };
        }
        self
    }
}

/// Returns a hint naming the stopped peers that block a lesson's final step, which needs all peers to converge.
pub fn restart_hint(progress: Progress, lesson: &Lesson, model: &Model) -> Option<String> {
    let is_last = progress.done + 1 == lesson.steps.len();
    let step = lesson.steps.get(progress.done).filter(|step| is_last && step.place == Tab::Live);
    let peers = &step.and(model.overview())?.peers;
    let names = |is_local: bool| {
        let mut down = peers.iter().filter(|(_, view)| is_down(view) && view.state.is_ours() == is_local);
        let names: Vec<_> = down.by_ref().take(MAX_NAMES).map(|(peer, _)| model.peer_label(peer)).collect();
        (!names.is_empty()).then(|| match down.count() {
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        })
    };
    let restart = |names| {
        format!("Restart {names} to continue. If a machine is gone or has a new identity, forget it under Machines.")
    };
    names(true).map(|names| format!("Rejoin {names} to continue.")).or_else(|| names(false).map(restart))
}

/// Returns how many local peers must start before `lesson` can begin, and why. `None` if there are enough peers.
pub fn missing_peers(progress: Progress, lesson: &Lesson, model: &Model) -> Option<(u32, &'static str)> {
    let first = lesson.steps.first().filter(|step| progress.done == 0 && step.place == Tab::Live);
    let overview = first.and(model.overview())?;
    let online = overview.machine_counts().online.max(overview.running());
    let (needed, running, reason): (u32, _, _) = match lesson.name {
        PARTITION_LESSON => (2, overview.running(), "Faults can be injected only into peers in the server's process."),
        KILL_LESSON => (2, online, "This lesson needs at least two running peers."),
        _ => (1, online, "This lesson needs a running peer."),
    };
    (running < needed).then(|| (needed - running, reason))
}

/// Returns the timestamp of the latest event, which may not be the last one: machines' events are backdated.
fn now_ms(overview: &Overview) -> u64 {
    overview.log.iter().map(|entry| entry.at_ms).max().unwrap_or(0)
}

fn stopped_peer(event: &Event) -> Option<PeerId> {
    match event {
        Event::PeerStopped { peer, state: PeerState::Killed } => Some(*peer),
        Event::MachineChanged { peer, machine, .. } if !machine.local && machine.state != MachineState::Online => {
            Some(*peer)
        }
        _ => None,
    }
}

fn is_down(view: &PeerView) -> bool {
    view.state == PeerState::Killed
        || view.machine.as_ref().is_some_and(|machine| machine.state != MachineState::Online)
}

/// The last file that was uploaded after `since_ms`.
fn latest_upload(overview: &Overview, since_ms: u64) -> Option<&FileView> {
    let uploaded = overview.files.values().filter(|view| view.change != Some(ChangeKind::Deleted));
    let stored = uploaded.filter(|view| view.stored_ms.is_some_and(|stored_ms| stored_ms > since_ms));
    stored.max_by_key(|view| view.stored_ms)
}

/// Returns whether the recent log has a matching event after `since_ms`.
fn has_happened(overview: &Overview, since_ms: u64, predicate: impl Fn(&Event) -> bool) -> bool {
    overview.log.iter().any(|entry| entry.at_ms > since_ms && predicate(&entry.event))
}

/// Returns whether `peer` is killed and received the latest update within one hop. Any killed peer qualifies if no
/// update has been traced.
fn is_killed_first_hop(overview: &Overview, peer: PeerId) -> bool {
    let is_dead = overview.peers.get(&peer).is_some_and(is_down);
    is_dead && overview.trails.last().is_none_or(|trail| trail.hops(peer).is_some_and(|hops| hops <= 1))
}

/// Counts the running peers that lack the file's latest update, if known.
fn behind(overview: &Overview, view: &FileView) -> Option<u32> {
    if has_roster(overview) { Some(view.rollout?.pending) } else { Some(view.reach(&overview.peers).behind) }
}

/// Returns whether all peers that report their state have received the file's latest update.
fn is_everywhere(overview: &Overview, view: &FileView) -> bool {
    match view.rollout {
        Some(counts) => announced_count(&counts) > 0 && counts.pending == 0 && counts.offline == 0,
        None => !has_roster(overview) && view.reach(&overview.peers).is_whole(),
    }
}

fn count(overview: &Overview, state: PeerState) -> usize {
    overview.peers.values().filter(|view| view.state == state).count()
}

#[cfg(test)]
mod tests {
    use shared::ids::{FileId, Version};
    use shared::wire::event::{Audience, Entry};
    use shared::wire::fault::Fault;
    use shared::wire::fleet::RolloutState::{Done, Offline, Pending};
    use shared::wire::stream::StreamFrame;

    use super::*;
    use crate::model::testing::Fleet;

    /// Feeds events to a model, with timestamps one second apart.
    struct Fixture(Model, u64);

    impl Fixture {
        fn emit(&mut self, event: Event) {
            self.1 += 1;
            let entries = vec![Entry { seq: self.1, at_ms: self.1 * 1000, event }];
            self.0.apply(StreamFrame::Batch { entries }, true).unwrap();
        }

        fn context(&self) -> LessonContext<'_> {
            LessonContext { model: &self.0, has_rings: true, may_experiment: true }
        }

        fn upload(&mut self, name: &str) -> FileId {
            let file: FileId = name.parse().unwrap();
            let (change, audience) = (ChangeKind::Uploaded, Audience::default());
            let stored = Event::FileStored { file: file.clone(), version: Version(1), change, size_bytes: 1, audience };
            self.emit(stored);
            file
        }

        fn apply_update(&mut self, n: u8, file: &FileId) {
            let (peer, file) = (PeerId([n; 32]), file.clone());
            self.emit(Event::UpdateApplied { peer, file, version: Version(1), deleted: false, files: 1, owner: None });
        }
    }

    fn with_two_peers() -> Fixture {
        let mut model = Model::default();
        let overview = Overview::new(10, true);
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        let mut fixture = Fixture(model, 0);
        for n in [1, 2] {
            let addr = ([127, 0, 0, 1], 9000 + u16::from(n)).into();
            fixture.emit(Event::PeerStarted { peer: PeerId([n; 32]), addr, files: 0 });
        }
        fixture
    }

    #[test]
    fn steps_complete_on_peer_events() {
        let (lesson, mut fixture) = (&LESSONS[0], with_two_peers());
        let old = fixture.upload("old");
        fixture.apply_update(1, &old);
        let begun = Progress::default().go_on(lesson, &fixture.context());
        assert_eq!(begun.go_on(lesson, &fixture.context()).done, 0, "uploads before the lesson do not count");
        let file = fixture.upload("new");
        fixture.apply_update(1, &file);
        let uploaded = begun.go_on(lesson, &fixture.context());
        assert_eq!((uploaded.done, uploaded.go_on(lesson, &fixture.context()).done), (1, 1));
        fixture.apply_update(2, &file);
        let map = LessonContext { has_rings: false, ..fixture.context() };
        assert_eq!(uploaded.go_on(lesson, &map).done, 1, "the ripple view is not open");
        let finished = uploaded.go_on(lesson, &fixture.context());
        assert_eq!((finished.done, finished.go_on(lesson, &fixture.context())), (2, finished));
    }

    #[test]
    fn hint_names_peers_blocking_final_step() {
        let (lesson, mut fixture) = (&LESSONS[1], with_two_peers());
        fixture.emit(Event::PeerStopped { peer: PeerId([2; 32]), state: PeerState::Killed });
        let at = |done| restart_hint(Progress { done, since_ms: 1 }, lesson, &fixture.0);
        assert_eq!((at(1), at(3)), (None, None), "only the final step has a hint");
        assert_eq!(at(2).unwrap(), "Rejoin :9002 to continue.");
    }

    #[test]
    fn partition_step_waits_for_propagation_timeout() {
        let (lesson, mut fixture) = (&LESSONS[2], with_two_peers());
        let mut progress = Progress::default().go_on(lesson, &fixture.context());
        let (peers, kind) = ([1, 3].map(|n| PeerId([n; 32])).into(), FaultKind::Cut);
        let fault = Fault { kind, peers, others: None, latency_ms: 0, lost_percent: 0 };
        fixture.emit(Event::FaultMade { number: 1, fault });
        progress = progress.go_on(lesson, &fixture.context());
        let file = fixture.upload("f");
        fixture.apply_update(2, &file);
        progress = progress.go_on(lesson, &fixture.context());
        assert_eq!(progress.done, 1, "the update may still be in flight");
        fixture.emit(Event::PeerLearned { peer: PeerId([1; 32]), addr: ([127, 0, 0, 1], 1).into() });
        progress = progress.go_on(lesson, &fixture.context());
        assert_eq!(progress.done, 2);
        fixture.emit(Event::FaultHealed { number: 1 });
        assert_eq!(progress.go_on(lesson, &fixture.context()).done, 2);
        fixture.apply_update(1, &file);
        assert_eq!(progress.go_on(lesson, &fixture.context()).done, 3);
    }

    #[test]
    fn kill_lesson_follows_separate_processes() {
        let (lesson, mut fleet, mut progress) = (&LESSONS[1], Fleet::of(2), Progress::default());
        let mut advance = |fleet: &Fleet| {
            progress =
                progress.go_on(lesson, &LessonContext { model: &fleet.model, has_rings: true, may_experiment: true });
            progress
        };
        fleet.upload("first");
        fleet.set_rollout(&[Pending; 2]);
        (1..=2).for_each(|n| fleet.deliver(n));
        advance(&fleet);
        fleet.set_state(2, MachineState::Offline);
        assert_eq!(advance(&fleet).done, 0, "web-2 is on the second ring");
        fleet.set_state(2, MachineState::Online);
        fleet.set_state(1, MachineState::Offline);
        assert_eq!(advance(&fleet).done, 1);
        fleet.upload("second");
        assert_eq!(advance(&fleet).done, 1, "no machine has the upload");
        fleet.set_rollout(&[Offline, Done]);
        assert_eq!(advance(&fleet).done, 2);
        assert!(restart_hint(advance(&fleet), lesson, &fleet.model).unwrap().starts_with("Restart web-1 to continue."));
        fleet.set_state(1, MachineState::Online);
        fleet.set_rollout(&[Done; 2]);
        assert_eq!(advance(&fleet).done, 3);
    }

    #[test]
    fn only_the_partition_lesson_needs_local_peers() {
        let missing = |fleet: Fleet| {
            LESSONS
                .map(|lesson| missing_peers(Progress::default(), &lesson, &fleet.model).map_or(0, |(count, _)| count))
        };
        assert_eq!(missing(Fleet::of(3)), [0, 0, 2, 0, 0]);
        assert_eq!(missing(Fleet::of(0)), [1, 2, 2, 1, 0]);
    }
}
