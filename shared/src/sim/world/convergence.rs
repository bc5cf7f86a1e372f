//! Heals faults and checks that connected peers converge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::sim::host::host_at;
use crate::sim::invariants::Violation;
use crate::sim::scenario::Action;
use crate::sim::world::World;
use crate::time::Instant;

impl World {
    /// Runs the scenario, heals its faults and waits up to `limit` for convergence. Returns the time taken to converge.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run(&mut self, limit: Duration) -> Result<Duration, Violation> {
        self.run_until(Instant::START + self.scenario.faults_end)?;
        self.heal()?;
        loop {
            if let Some(took) = self.agree(limit)? {
                return Ok(took);
            }
        }
    }

    /// Clears partitions, pauses, extra latency and loss. Killed hosts stay down.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn heal(&mut self) -> Result<(), Violation> {
        for host in 0..self.hosts.len() {
            self.act(Action::Partition(host, 0))?;
            self.act(Action::Pause(host, false))?;
            self.act(Action::Slow(host, 0))?;
        }
        self.scenario.network.lost = 0;
        Ok(())
    }

    /// Returns the time since the faults ended if the peers have converged. Otherwise advances the simulation briefly
    /// and returns `None`.
    ///
    /// # Errors
    /// Returns the first invariant violation, including failure to converge within `limit`.
    pub fn agree(&mut self, limit: Duration) -> Result<Option<Duration>, Violation> {
        let after = self.now - (Instant::START + self.scenario.faults_end);
        match self.check_convergence(after) {
            Ok(()) => return Ok(Some(after)),
            Err(violation) if after >= limit => return Err(violation),
            Err(_not_yet) => {}
        }
        self.run_until(self.now + (after / 10).max(Duration::from_millis(100)))?;
        Ok(None)
    }

    /// Checks that connected peers have equal catalogues, and that each peer shares an overlay with every running peer
    /// whose address it knows.
    fn check_convergence(&self, after: Duration) -> Result<(), Violation> {
        let overlays = self.overlays();
        for (&b, &a) in &overlays {
            let total = |host: usize| Some(self.hosts.get(host)?.node.as_deref()?.catalogue().total());
            if total(a) != total(b) {
                return Err(Violation::Diverged { a, b, after });
            }
        }
        for (a, node) in self.nodes() {
            for b in node.known().map(host_at) {
                if overlays.get(&b).is_some_and(|other| Some(other) != overlays.get(&a)) {
                    return Err(Violation::Apart { a, b, after });
                }
            }
        }
        Ok(())
    }

    /// Maps each running host to the lowest host index in its connected component.
    pub(super) fn overlays(&self) -> BTreeMap<usize, usize> {
        let mut overlays = BTreeMap::new();
        for (first, _) in self.nodes() {
            if !overlays.contains_key(&first) {
                overlays.extend(self.overlay_from(first).into_iter().map(|host| (host, first)));
            }
        }
        overlays
    }

    /// Returns the connected component containing `start`.
    fn overlay_from(&self, start: usize) -> BTreeSet<usize> {
        let mut reached: BTreeSet<usize> = [start].into();
        let mut todo = vec![start];
        while let Some(index) = todo.pop() {
            let Some(host) = self.hosts.get(index) else { continue };
            for end in host.links.iter().filter_map(|link| self.connections.get(*link)).flat_map(|conn| conn.ends) {
                if self.incarnation(end.host) == Some(end) && reached.insert(end.host) {
                    todo.push(end.host);
                }
            }
        }
        reached
    }
}
