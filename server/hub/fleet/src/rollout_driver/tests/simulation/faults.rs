//! What a machine, a service or the network might do.

use super::definition::CODE;
use super::peer::Peer;
use super::script::{Hosts, Op};
use super::world::World;

const MAX_PEERS: usize = 7;

impl World {
    pub(crate) fn disturb(&mut self, mut op: Op) {
        let now_ms = self.now_ms;
        if let Some(number) = op.machine() {
            return disturb(&mut self.peers[usize::from(*number)], op, now_ms);
        }

        let services = self.peers.iter().flat_map(Peer::services);
        match op {
            Op::FailChecks(ms) => services.for_each(|mut it| it.faults.check_ms = [now_ms + ms; 3]),
            Op::FailStarts(ms) => services.for_each(|mut it| it.faults.restart_ms = now_ms + ms),
            Op::FailUndrains(ms) => services.for_each(|mut it| it.faults.undrain_ms = now_ms + ms),
            Op::StopHosts(hosts, ms) => {
                drop(services);
                self.stop_hosts(hosts, now_ms + ms);
            }
            Op::Join => {
                drop(services);
                self.join();
            }
            _ => unreachable!("{op:?} is no fault"),
        }
    }

    fn join(&mut self) {
        if self.peers.len() < MAX_PEERS {
            let mut peer = Peer::new(u8::try_from(self.peers.len()).unwrap(), &self.setup);
            peer.is_reader = self.database.names[CODE].readers.as_ref().is_none_or(|it| peer.labels.has_all(it));
            peer.connections.iter_mut().zip(&self.hosts).for_each(|(it, host)| it.cut(host.down_until_ms));
            self.peers.push(peer);
        }
    }

    pub(crate) fn stop_hosts(&mut self, hosts: Hosts, until_ms: u64) {
        for host in hosts.range() {
            self.hosts[host].down_until_ms = self.hosts[host].down_until_ms.max(until_ms);
            self.hosts[host].has_stopped = true;
            for connection in self.peers.iter_mut().map(|peer| &mut peer.connections[host]) {
                connection.cut(until_ms);
                connection.ended = None;
            }
        }
    }
}

fn disturb(peer: &mut Peer, op: Op, now_ms: u64) {
    if let Op::Kill(_, ms) | Op::KillIn(_, _, ms) | Op::Stop(_, ms) | Op::Reboot(_, ms) = op {
        peer.restart_ms = now_ms + ms;
    }

    match op {
        Op::Kill(..) => peer.kill(),
        Op::KillIn(_, steps, _) => peer.machine().dies_in = Some(steps.into()),
        Op::Stop(..) => peer.stop(),
        Op::Reboot(..) => {
            peer.kill();
            peer.machine().lose_port_rule();
        }
        Op::Cut(_, hosts, ms) => peer.connections[hosts.range()].iter_mut().for_each(|it| it.cut(now_ms + ms)),
        Op::Lag(_, hosts, ms) => peer.connections[hosts.range()].iter_mut().for_each(|it| it.lag_ms = ms),
        Op::Withhold(_, part, ms) => peer.withheld_ms[part as usize] = now_ms + ms,
        Op::Sicken(_, ms) => peer.machine().illness = (now_ms + ms, false),
        Op::Hang(_, ms) => peer.machine().illness = (now_ms + ms, true),
        Op::Crash(_) => peer.machine().crash(),
        Op::FailCheck(_, ms) => peer.machine().faults.check_ms = [now_ms + ms; 3],
        Op::FailTable(_, part, ms) => peer.machine().faults.check_ms[part as usize] = now_ms + ms,
        Op::Write(_) => peer.machine().write(now_ms, true),
        Op::Replace(_) => peer.machine().write(now_ms, false),
        _ => unreachable!("{op:?} is no fault"),
    }
}
