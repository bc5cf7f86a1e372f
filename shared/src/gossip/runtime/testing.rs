//! A runtime with scripted neighbours, for the tests of the protocol's parts.

use super::*;

impl Runtime {
    /// Creates a test runtime for peer 100, ten minutes after its start, with neighbours and link IDs `1..=count`.
    pub(crate) fn with_neighbours(count: u8) -> Self {
        let me = Identity {
            peer: crate::ids::PeerId([100; 32]),
            listen: std::net::SocketAddr::from(([10, 0, 0, 100], 1)),
            durable: true,
            content: false,
            began_ms: 1_000_000,
            version: "test".to_owned(),
        };
        let mut rt = Self::new(me, &Config::default(), 1, Instant::START + Duration::from_mins(10));
        for number in 1..=count {
            rt.add_neighbour(number);
        }
        rt
    }

    /// Adds a neighbour on an inbound link.
    fn add_neighbour(&mut self, number: u8) -> LinkId {
        let link = LinkId(number.into());
        let addr = std::net::SocketAddr::from(([10, 0, 0, number], 1));
        self.links.open(link, addr, None, self.now);
        let peer = crate::ids::PeerId([number; 32]);
        self.links.identify(link, crate::gossip::links::Role::Neighbour { peer, addr });
        link
    }

    /// Advances the clock.
    pub(crate) fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
    }

    pub(crate) fn outputs(&mut self) -> Vec<Output> {
        std::iter::from_fn(|| self.poll_output()).collect()
    }

    /// Drains the outputs and returns the sent messages, each with its first recipient.
    pub(crate) fn sent(&mut self) -> Vec<(LinkId, PeerMessage)> {
        let sent = |output| match output {
            Output::Send { to, message } => to.first().map(|to| (*to, message)),
            _ => None,
        };
        self.outputs().into_iter().filter_map(sent).collect()
    }
}
