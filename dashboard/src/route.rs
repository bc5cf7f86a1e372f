//! Dashboard routing: maps URL fragments to tabs and view options.

use shared::ids::FileId;

/// A top-level tab of the dashboard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tab {
    /// Topology graph and uploads.
    Live,
    Files,
    /// Event history and replay.
    Time,
    /// The concurrency lab.
    Lab,
    /// In-browser simulation of peers in virtual time.
    Simulator,
}

impl Tab {
    /// All tabs in navigation order.
    pub const ALL: [Self; 5] = [Self::Live, Self::Files, Self::Time, Self::Lab, Self::Simulator];

    pub fn name(self) -> &'static str {
        match self {
            Self::Live => "Live",
            Self::Files => "Files",
            Self::Time => "Time",
            Self::Lab => "Lab",
            Self::Simulator => "Simulator",
        }
    }

    /// Returns the tab's URL fragment.
    pub fn address(self) -> &'static str {
        match self {
            Self::Live => "#live",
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

impl View {
    /// Parses a URL fragment. Unknown fragments open the Live tab.
    pub fn at(fragment: &str) -> Self {
        let (place, file) = fragment.split_once('/').unwrap_or((fragment, ""));
        let (is_by_hops, traces_newest) = (place == HOPS, place == RIPPLE || place == HOPS);
        let place = Tab::ALL.into_iter().find(|known| known.address() == place).unwrap_or(Tab::Live);
        let (at_ms, file) = match place {
            Tab::Time => file.split_once('/').unwrap_or((file, "")),
            _ => ("", file),
        };
        let file = file.parse().ok().filter(|_| matches!(place, Tab::Live | Tab::Files | Tab::Time));
        let has_rings = traces_newest || (place == Tab::Live && file.is_some());
        Self { place, has_rings, file, at_ms: at_ms.parse().ok(), is_by_hops }
    }
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::Tab as Place;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_parse_to_views() {
        for place in Tab::ALL {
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
