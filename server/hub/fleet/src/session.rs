//! The server's side of a machine's status connection, remote or in process.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use grapevine_net::connection::{Connection, HELLO_TIMEOUT};
use grapevine_net::pki::certificates::{LeafKind, Member};
use grapevine_net::status_link::{Link, LinkError};
use shared::ids::PeerId;
use shared::wire::fleet::MachineState;
use shared::wire::labels::Labels;
use shared::wire::status::{Digests, Hello, MAX_DEPLOYMENTS, OFFLINE_AFTER};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use crate::Fleet;
use crate::roster::Roster;
pub use crate::roster::reports::Refusal;
use crate::roster::reports::Ticket;

/// Extra time after a timeout, so that a server that was suspended first reads the reports that arrived meanwhile.
const RESUME_GRACE: Duration = Duration::from_millis(100);

/// A machine's connection to the roster. Dropping it without a goodbye marks the machine as offline.
#[derive(Debug)]
pub struct Session {
    fleet: Fleet,
    ticket: Ticket,
}

impl Session {
    /// Connects a peer in this process. Returns the digests that it must synchronise with, and the server's requests.
    ///
    /// # Errors
    /// Fails if the peer has the server's own identity.
    pub fn in_process(fleet: &Fleet, hello: Hello) -> Result<(Self, Digests, mpsc::Receiver<ToMachine>), Refusal> {
        let (sender, requests) = mpsc::channel(MAX_DEPLOYMENTS);
        Self::open(fleet, hello, None, None, sender).map(|(session, digests)| (session, digests, requests))
    }

    fn open(
        fleet: &Fleet,
        hello: Hello,
        remote: Option<IpAddr>,
        member: Option<(PeerId, Labels)>,
        requests: mpsc::Sender<ToMachine>,
    ) -> Result<(Self, Digests), Refusal> {
        let (member, labels) = member.unzip();
        let connect = |roster: &mut Roster| {
            let connected = roster.connect(hello, remote, member);
            connected.inspect(|(ticket, _)| roster.set_link(*ticket, labels.unwrap_or_default(), Some(requests)))
        };
        let (ticket, digests) = fleet.update(connect)?;
        Ok((Self { fleet: fleet.clone(), ticket }, digests))
    }

    /// Applies a message. Returns digests if the machine must synchronise again.
    ///
    /// # Errors
    /// Fails if the session has been replaced or the message is out of sequence.
    pub fn handle(&self, message: ToServer) -> Result<Option<Digests>, Refusal> {
        match message {
            ToServer::Heartbeat => self.fleet.0.roster.lock().report(self.ticket, message),
            ToServer::Join { .. }
            | ToServer::Trial(_)
            | ToServer::Deployment(_)
            | ToServer::Slots(_)
            | ToServer::Goodbye => {
                self.fleet.update(|roster| roster.report(self.ticket, message)).inspect(|_| self.fleet.wake_rollouts())
            }
            message => self.fleet.update(|roster| roster.report(self.ticket, message)),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.fleet.update(|roster| roster.disconnect(self.ticket, MachineState::Offline));
        self.fleet.wake_rollouts();
    }
}

#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("{0}")]
    Identity(&'static str),
    #[error("timed out waiting for a status report")]
    Timeout,
    #[error("too many status connections; raise the server's open file limit")]
    Busy,
}

/// Receives a remote machine's reports until the connection ends.
pub(crate) async fn serve(fleet: Fleet, connection: Connection) {
    let remote = connection.remote();
    let member = connection.member().map(|member| (member, connection.clearance().labels));
    let Ok(mut link) = Link::accept(connection).await else { return };
    let Err(error) = receive_reports(&fleet, &mut link, remote, member).await else { return };
    let reason = explain(&error);
    match error {
        SessionError::Link(LinkError::TooLarge | LinkError::Invalid(_))
        | SessionError::Refused(Refusal::OutOfSequence | Refusal::Full)
        | SessionError::Identity(_)
        | SessionError::Busy => {
            let count = fleet.0.refused_reports.fetch_add(1, Ordering::Relaxed) + 1;
            if count < 16 || count.is_power_of_two() {
                warn!("[Fleet] refused a status report from {remote} ({count} so far): {reason}");
            }
        }
        _ => debug!("[Fleet] status connection from {remote} ended: {reason}"),
    }
    // The machine may have disconnected.
    drop(link.send(&ToMachine::Refused { reason }).await);
}

async fn receive_reports(
    fleet: &Fleet,
    link: &mut Link,
    remote: SocketAddr,
    member: Option<(Member, Labels)>,
) -> Result<(), SessionError> {
    let _permit = fleet.0.connections.try_acquire().map_err(|_exhausted| SessionError::Busy)?;
    link.send(&ToMachine::Welcome { server: fleet.server() }).await?;
    let ToServer::Hello(hello) = receive(link, HELLO_TIMEOUT).await? else {
        return Err(Refusal::OutOfSequence.into());
    };
    if let Some(mismatch) = member.as_ref().and_then(|(member, _)| member.disagrees(hello.peer, LeafKind::Peer)) {
        return Err(SessionError::Identity(mismatch));
    }
    if hello.cluster != *fleet.0.config.cluster.name() {
        return Err(SessionError::Identity("the machine belongs to a different cluster"));
    }
    let (sender, mut requests) = mpsc::channel(MAX_DEPLOYMENTS);
    let member = member.map(|(member, labels)| (member.machine, labels));
    let peer = hello.peer;
    let (session, digests) = Session::open(fleet, hello, Some(remote.ip()), member, sender)?;
    link.send(&ToMachine::Sync(digests)).await?;
    let mut heard_at = Instant::now();
    let mut uploads = fleet.uploads();
    let mut sent_uploads = Vec::new();
    loop {
        let message = tokio::select! {
            message = receive(link, OFFLINE_AFTER.saturating_sub(heard_at.elapsed())) => message?,
            Some(request) = requests.recv() => {
                link.send(&request).await?;
                continue;
            }
            Ok(()) = uploads.changed() => {
                let wanted = fleet.uploads_for(peer);
                if wanted != sent_uploads {
                    sent_uploads.clone_from(&wanted);
                    link.send(&ToMachine::Uploads(wanted)).await?;
                }
                continue;
            }
        };
        heard_at = Instant::now();
        if matches!(message, ToServer::Details(_)) {
            uploads.mark_changed();
        }
        let is_last = message == ToServer::Goodbye;
        if let Some(digests) = session.handle(message)? {
            link.send(&ToMachine::Sync(digests)).await?;
        }
        if is_last {
            return Ok(());
        }
    }
}

async fn receive(link: &mut Link, limit: Duration) -> Result<ToServer, SessionError> {
    for limit in [limit, RESUME_GRACE] {
        if let Ok(report) = timeout(limit, link.receive()).await {
            return Ok(report?);
        }
    }
    Err(SessionError::Timeout)
}
