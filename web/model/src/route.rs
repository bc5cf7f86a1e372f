//! Dashboard routing: maps URL fragments to tabs and view options.

use shared::ids::{FileId, PeerId};
use shared::wire::fleet::MachineState;

/// A top-level tab of the dashboard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tab {
    /// Artifacts, services and the list of problems.
    Releases,
    /// Topology graph and uploads.
    Live,
    Files,
    /// Event history and replay.
    Time,
    /// The concurrency lab.
    Lab,
    /// In-browser simulation of peers in virtual time.
    Simulator,
    /// The roster and rollouts.
    Machines,
}

impl Tab {
    /// All tabs in navigation order.
    pub const NAVIGATION: [Self; 7] =
        [Self::Releases, Self::Live, Self::Machines, Self::Files, Self::Time, Self::Lab, Self::Simulator];

    pub fn name(self) -> &'static str {
        match self {
            Self::Releases => "Releases",
            Self::Live => "Live",
            Self::Machines => "Machines",
            Self::Files => "Files",
            Self::Time => "Time",
            Self::Lab => "Lab",
            Self::Simulator => "Simulator",
        }
    }

    /// Returns the tab's URL fragment.
    pub fn address(self) -> &'static str {
        match self {
            Self::Releases => RELEASES,
            Self::Live => "#live",
            Self::Machines => "#machines",
            Self::Files => "#files",
            Self::Time => "#time",
            Self::Lab => "#lab",
            Self::Simulator => "#simulator",
        }
    }

    /// Returns the URL fragment that opens the recording at `at_ms` (Unix milliseconds), optionally tracing `file`.
    pub fn moment(at_ms: u64, file: Option<&FileId>) -> String {
        let file = file.map(|file| format!("/{file}")).unwrap_or_default();
        format!("{}/{at_ms}{file}", Self::Time.address())
    }
}

/// The tab and view options parsed from a URL fragment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    pub place: Tab,
    /// The selected file, traced in the graph or shown in detail.
    pub file: Option<FileId>,
    /// Position in the recording, in Unix milliseconds. `None` for the present.
    pub at_ms: Option<u64>,
    /// Whether the graph shows propagation rings, for `file` or else the newest file.
    pub has_rings: bool,
    /// Whether the graph's concentric rings measure the update's hop count instead of its delay.
    pub is_by_hops: bool,
}

/// Options for the ripple view, which draws a file's propagation as concentric rings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ripple {
    /// The file whose latest version is traced.
    pub file: FileId,
    /// Whether the graph's concentric rings measure the update's hop count instead of its delay.
    pub is_by_hops: bool,
}

/// URL fragment of the Live tab, tracing the newest file by time.
pub const RIPPLE: &str = "#ripple";
/// URL fragment of the Live tab, tracing the newest file by hop count.
pub const HOPS: &str = "#hops";
const ROLLOUT: &str = "#rollout";

/// Returns the URL fragment of a file's rollout, which needs no access to the file's content.
pub fn rollout(file: &FileId) -> String {
    format!("{ROLLOUT}/{file}")
}

/// URL fragment of the Releases view.
pub const RELEASES: &str = "#releases";

/// URL fragment of the list of problems, which is part of the Releases tab.
pub const PROBLEMS: &str = "#problems";
const SERVICES: &str = "#services";

/// Returns the URL fragment of a service's page.
pub fn service(name: &str) -> String {
    format!("{SERVICES}/{name}")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleasesRoute {
    List,
    Name(FileId),
    /// The same page by `OWNER/NAME`.
    Named(String),
    Problems,
    Service(String),
}

impl ReleasesRoute {
    /// Parses a URL fragment. Returns `None` for those of other views.
    pub fn at(fragment: &str) -> Option<Self> {
        let (place, file) = fragment.split_once('/').unwrap_or((fragment, ""));
        let page =
            if file.contains('/') { Self::Named(file.to_owned()) } else { file.parse().map_or(Self::List, Self::Name) };
        match place {
            PROBLEMS => Some(Self::Problems),
            SERVICES if !file.is_empty() => Some(Self::Service(file.to_owned())),
            RELEASES | SERVICES => Some(page),
            _ => None,
        }
    }
}

/// Returns the URL fragment of a machine's details.
pub fn machine(id: &PeerId) -> String {
    format!("#machines/{id}")
}

/// Returns the URL fragment that lists the machines in `state`, or in any state.
pub(crate) fn machines_in(state: Option<MachineState>) -> String {
    state.map_or_else(|| "#machines/state=all".to_owned(), |state| format!("#machines/state={state}"))
}

/// Precedes the zone at the end of a fragment from [`machines_in`].
const ZONE: &str = "&zone=";

/// Like [`machines_in`], for one zone. An empty `zone` means all.
pub fn machines_in_zone(state: Option<MachineState>, zone: &str) -> String {
    [machines_in(state).as_str(), if zone.is_empty() { "" } else { ZONE }, zone].concat()
}

/// Splits the zone, which may be empty, from a URL fragment.
pub fn split_zone(fragment: &str) -> (&str, &str) {
    fragment.split_once(ZONE).unwrap_or((fragment, ""))
}

/// The options of the Machines tab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MachinesRoute {
    List,
    State(Option<MachineState>),
    Search(String),
    Machine(PeerId),
}

impl MachinesRoute {
    /// Parses a URL fragment. Text that is neither a state filter nor a peer ID is a search.
    pub fn at(fragment: &str) -> Self {
        let (fragment, _zone) = split_zone(fragment);
        let Some(option) = fragment.strip_prefix("#machines/") else { return Self::List };
        let states = [None, Some(MachineState::Online), Some(MachineState::Stopped), Some(MachineState::Offline)];
        match states.into_iter().find(|state| machines_in(*state) == fragment) {
            Some(state) => Self::State(state),
            None => option.parse().map_or_else(|_not_an_id| Self::Search(option.to_owned()), Self::Machine),
        }
    }
}

impl View {
    /// Parses a URL fragment. Unknown fragments open the Live tab.
    pub fn at(fragment: &str) -> Self {
        let (place, file) = fragment.split_once('/').unwrap_or((fragment, ""));
        if matches!(place, PROBLEMS | SERVICES) {
            return Self::at(RELEASES);
        }
        if place == ROLLOUT {
            return Self { file: file.parse().ok(), ..Self::at(Tab::Machines.address()) };
        }
        let (is_by_hops, traces_newest) = (place == HOPS, place == RIPPLE || place == HOPS);
        let place = Tab::NAVIGATION.into_iter().find(|known| known.address() == place).unwrap_or(Tab::Live);
        let (at_ms, file) = match place {
            Tab::Time => file.split_once('/').unwrap_or((file, "")),
            _ => ("", file),
        };
        let file = file.parse().ok().filter(|_| matches!(place, Tab::Live | Tab::Files | Tab::Time));
        let has_rings = traces_newest || (place == Tab::Live && file.is_some());
        Self { place, has_rings, file, at_ms: at_ms.parse().ok(), is_by_hops }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_and_rollout_links_round_trip() {
        let (id, offline) = ("ab".repeat(32).parse().unwrap(), Some(MachineState::Offline));
        assert_eq!(MachinesRoute::at(&machine(&id)), MachinesRoute::Machine(id));
        assert_eq!(MachinesRoute::at(&machines_in(offline)), MachinesRoute::State(offline));
        assert_eq!(MachinesRoute::at("#machines/web"), MachinesRoute::Search("web".to_owned()));
        assert_eq!(View::at("#machines/web"), View::at("#machines"));
        assert_eq!(ReleasesRoute::at("#releases/a b"), Some(ReleasesRoute::Name("a b".parse().unwrap())));
        assert_eq!([RELEASES, "#machines"].map(ReleasesRoute::at), [Some(ReleasesRoute::List), None]);
        assert_eq!(ReleasesRoute::at("#releases/ci/web/a b"), Some(ReleasesRoute::Named("ci/web/a b".to_owned())));
        assert_eq!(
            grapevine_control::wire::release_status::page_of("ci/a.b/é %|>."),
            "#releases/ci/a.b/%C3%A9%20%25%7C%3E%2E"
        );
        let file = "a b".parse().unwrap();
        let view = View::at(&rollout(&file));
        assert_eq!((view.place, view.file), (Tab::Machines, Some(file)));
    }

    #[test]
    fn fragments_parse_to_views() {
        for place in Tab::NAVIGATION {
            let view = View { place, file: None, at_ms: None, has_rings: false, is_by_hops: false };
            assert_eq!(View::at(place.address()), view);
        }
        for (fragment, place, is_by_hops) in
            [("#live/a b", Tab::Live, false), ("#hops/a b", Tab::Live, true), ("#files/a b", Tab::Files, false)]
        {
            let (file, has_rings) = (Some("a b".parse().unwrap()), place == Tab::Live);
            assert_eq!(View::at(fragment), View { place, file, at_ms: None, has_rings, is_by_hops });
        }
        let file: FileId = "a b".parse().unwrap();
        for (fragment, at_ms, file) in [
            (Tab::moment(12, None), Some(12), None),
            (Tab::moment(12, Some(&file)), Some(12), Some(&file)),
            ("#time/now/a b".to_owned(), None, Some(&file)),
        ] {
            let view = View { place: Tab::Time, file: file.cloned(), at_ms, has_rings: false, is_by_hops: false };
            assert_eq!(View::at(&fragment), view);
        }
        for fragment in [RIPPLE, HOPS] {
            let (place, is_by_hops) = (Tab::Live, fragment == HOPS);
            let of_newest = View { place, file: None, at_ms: None, has_rings: true, is_by_hops };
            assert_eq!(View::at(fragment), of_newest);
        }
        for invalid in ["", "#", "#nowhere", "#content", "#live/"] {
            let map = View { place: Tab::Live, file: None, at_ms: None, has_rings: false, is_by_hops: false };
            assert_eq!(View::at(invalid), map, "{invalid}");
        }
    }
}
