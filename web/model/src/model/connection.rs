//! Connection state of the event stream, and detection of stale data.

use shared::wire::stream::HEARTBEAT_TIMEOUT;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Connection {
    /// The first connection attempt is in progress.
    #[default]
    Connecting,
    Connected,
    Reconnecting,
    /// The connection was lost and a retry is scheduled.
    Waiting {
        /// Seconds until the retry, rounded up.
        seconds: u32,
    },
    /// The server uses a different stream version, even after a page reload.
    Incompatible,
}

impl Connection {
    /// Returns the status text shown to the user.
    pub fn words(self) -> String {
        match self {
            Self::Connecting => "Connecting…".to_owned(),
            Self::Connected => "Connected".to_owned(),
            Self::Reconnecting => "Disconnected, reconnecting now…".to_owned(),
            Self::Waiting { seconds } => format!("Disconnected, reconnecting in {seconds} s"),
            Self::Incompatible => "Dashboard and server versions differ; reload the page".to_owned(),
        }
    }

    /// Returns whether the displayed data may be stale, given that the last frame arrived `age_s` seconds ago.
    pub fn is_stale(self, age_s: Option<u64>) -> bool {
        match self {
            Self::Connecting => false, // nothing is shown yet
            Self::Connected => age_s.is_some_and(|age_s| age_s >= HEARTBEAT_TIMEOUT.as_secs()),
            Self::Reconnecting | Self::Waiting { .. } | Self::Incompatible => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_connection_is_stale() {
        assert!(!Connection::Connected.is_stale(Some(5)));
        assert!(Connection::Connected.is_stale(Some(6)), "two heartbeats are missing and a third is due");
        assert!(Connection::Waiting { seconds: 1 }.is_stale(Some(0)));
        assert!(!Connection::Connecting.is_stale(None));
    }
}
