//! Checks that a port can be closed, and waits for its open connections. A packaged unit holds the rule itself.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::slice;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_control::wire::systemd::{PortDrain, Unit};
use shared::format::counted;
use tokio::time::{Instant, sleep, sleep_until};

use crate::deploy::systemd::systemctl;
use crate::hook::executable::locate;

/// Long enough for most requests that have begun.
const HURRIED_WAIT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_millis(100);
/// The kernel's numbers for ESTABLISHED and SYN-RECV.
const OPEN_STATES: [&str; 2] = ["01", "03"];
const LISTEN_STATE: &str = "0A";
/// No machine has this address.
const OTHER_HOST: IpAddr = IpAddr::V4(Ipv4Addr::BROADCAST);

pub(super) async fn check(drain: PortDrain) -> Result<(), String> {
    let unit = drain.unit();
    let status = systemctl::show(&unit).await?;
    if status.load != "loaded" {
        return Err(format!("{unit} is missing or masked; install Grapevine with install.sh or its package"));
    }
    if ["nft", "/usr/sbin/nft", "/sbin/nft"].iter().all(|name| locate(Path::new(name)).is_none()) {
        return Err("a port drain needs nft; install the package nftables".to_owned());
    }
    systemctl::check_permission(&unit, &status, &format!("--allow-port {}", drain.port)).await
}

pub(super) async fn open(unit: Unit) -> Result<(), String> {
    // A drain that has failed for lack of the unit or of permission needs neither to be undone.
    if systemctl::show(&unit).await?.has_ended() {
        return Ok(());
    }

    // A stop succeeds even if its command fails. Only an active unit runs that again.
    systemctl::run("stop", slice::from_ref(&unit)).await?;
    if systemctl::show(&unit).await?.has_crashed() {
        systemctl::run("restart", slice::from_ref(&unit)).await?;
        return Err(format!("{unit} failed to delete its rule; see `journalctl -u {unit}`"));
    }
    Ok(())
}

/// Returns a warning if connections remain. The change proceeds nevertheless, because they may never end.
pub(super) async fn wait(drain: PortDrain, limit: Duration, hurry: impl Future<Output = ()>) -> Result<(), String> {
    let shortest = Instant::now() + HURRIED_WAIT;
    let hurried = async {
        hurry.await;
        sleep_until(shortest).await;
    };
    tokio::select! {
        result = wait_until_closed(drain, limit) => result,
        () = hurried => Ok(()),
    }
}

async fn wait_until_closed(drain: PortDrain, limit: Duration) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    let port = drain.port;
    // The kernel's list can skip an entry while others are being deleted, so one empty reading proves nothing.
    let mut was_empty = false;
    loop {
        sleep(INTERVAL).await;
        let open = spawn_blocking(move || count(|line| is_awaited(drain, line)))
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)));
        let open = open.map_err(|error| format!("failed to list the connections to port {port}: {error}"))?;
        if open == 0 && was_empty {
            return Ok(());
        }
        was_empty = open == 0;

        if open > 0 && Instant::now() >= deadline {
            return Err(format!(
                "port {port} still had {} after a drain of {limit:?}; for long requests, raise `drain.wait`, and for idle \
                 connections, turn keep-alive off in the service or its load balancer",
                counted(open, "open connection")
            ));
        }
    }
}

/// Returns a warning if the drain has had no effect.
pub(super) async fn describe_unused(drain: PortDrain) -> Option<String> {
    let port = drain.port;
    let is_drained = move |line: &str| Some(!drain.admits(OTHER_HOST, listener(drain, line)?));
    let is_exempt = move |line: &str| Some(!is_drained(line)?);
    let counts = spawn_blocking(move || io::Result::Ok((count(is_drained)?, count(is_exempt)?)));

    match counts.await.ok()?.ok()? {
        (0, 0) => Some(format!("nothing listens on the drained port {port}; set `drain` to the service's port")),
        (0, _) if drain.delays => Some(format!(
            "the drain of port {port} exempts the loopback address of its service; listen on all addresses, and let a local proxy dial 127.0.0.2"
        )),
        (0, _) => Some(format!(
            "the drain of port {port} has no effect, because its service listens only on loopback; drain the port of its proxy"
        )),
        _ => None,
    }
}

/// Returns the address of a socket that listens on the port.
fn listener(drain: PortDrain, line: &str) -> Option<IpAddr> {
    let mut fields = line.split_whitespace();
    let local = address(fields.nth(1)?)?;
    (local.port() == drain.port.get() && fields.nth(1)? == LISTEN_STATE).then_some(local.ip())
}

/// Counts the lines of the kernel's lists of sockets that match.
fn count(matches: impl Fn(&str) -> Option<bool>) -> io::Result<u64> {
    let mut open = 0;
    // IPv6 may be disabled.
    for table in [File::open("/proc/self/net/tcp")?].into_iter().chain(File::open("/proc/self/net/tcp6")) {
        for line in BufReader::new(table).lines() {
            open += u64::from(matches(&line?) == Some(true));
        }
    }
    Ok(open)
}

/// The rule does not stop the other connections, so waiting for those might never end.
fn is_awaited(drain: PortDrain, line: &str) -> Option<bool> {
    let mut fields = line.split_whitespace().skip(1);
    let local = address(fields.next()?).filter(|local| local.port() == drain.port.get())?;
    let client = address(fields.next()?)?;
    Some(OPEN_STATES.contains(&fields.next()?) && !drain.admits(client.ip(), local.ip()))
}

/// The kernel prints each 32 bits of an address as a number in the machine's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| u32::from_str_radix(ip.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip = if ip.len() == 8 {
        IpAddr::from(word(0)?)
    } else {
        IpAddr::from(<[u8; 16]>::try_from([word(0)?, word(8)?, word(16)?, word(24)?].as_flattened()).ok()?)
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn drain_awaits_the_connections_that_its_rule_stops() {
        let port = 8080.try_into().unwrap();
        for (line, expected) in [
            ("0B00000A:1F90 0100000A:C000 01", [true, true]),
            ("0B00000A:1F90 0100000A:C000 06", [false, false]),
            ("0B00000A:C000 0100000A:1F90 01", [false, false]),
            ("0B00000A:1F90 0B00000A:C000 01", [false, true]),
            ("0200007F:1F90 0100007F:C000 03", [false, true]),
            ("0100007F:1F90 0100007F:C000 01", [false, false]),
            ("0000000000000000FFFF00000100007F:1F90 0000000000000000FFFF00000100007F:C000 01", [false, false]),
            ("00000000000000000000000001000000:1F90 00000000000000000000000001000000:C000 01", [false, false]),
            ("000000FD000000000000000001000000:1F90 000000FD000000000000000002000000:C000 01", [true, true]),
            ("local_address rem_address st", [false, false]),
        ] {
            let awaits = |delays| is_awaited(PortDrain { port, delays }, &format!(" 0: {line}")) == Some(true);
            assert_eq!([false, true].map(awaits), expected, "{line}");
        }
    }
}
