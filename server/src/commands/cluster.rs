//! `grapevine cluster`: manages cluster membership and the certificate authority (CA).

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufRead as _, ErrorKind, IsTerminal as _, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use grapevine_api::downloads::Offer;
use grapevine_base::error_chain::explain;
use grapevine_base::hint::{Hint, quote};
use grapevine_base::run_as::as_invoker;
use grapevine_base::{clock, text};
use grapevine_net::dial::HostPort;
use grapevine_net::pki::admin;
use grapevine_net::pki::backup::{self, RecoveryKey};
use grapevine_net::pki::invitation::EncodedInvitation;
use grapevine_net::pki::open_invitations::{self, Terms};
use grapevine_net::pki::receipts::{ReceiptVerifier, VerifiedReceipt, hash_of};
use grapevine_net::pki::rotation::{self, Rotated};
use grapevine_net::pki::{self, renewal};
use shared::wire::enrolment::{InvitationOut, Role, Status};
use shared::wire::labels::{Labelled, Labels};
use shared::wire::receipts::ReceiptsOut;

use crate::args::cluster::{
    Backup, Cancel, Cluster as Command, DataDirFlag, Init, Invitations, Invite, Join, Renew, Restore,
    Status as StatusFlags, Verify,
};
use crate::commands::cluster::members::{format_member, note_if_stopped};
use crate::commands::data_dir::lock;
use crate::commands::membership::{classify_join_error, enrol};
use crate::commands::{BadInput, bad_flag};
use crate::config::packaged;
use crate::output::Output;

mod members;
mod require_signatures;

/// A member that has not renewed for this long (twice the renewal interval) is probably offline or unreachable.
const RENEWAL_OVERDUE: Duration = Duration::from_hours(48);
/// Timeout for checking that a peer listens at the invitation's address.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// With their pauses, these take up to a minute.
const MAX_JOIN_RETRIES: u32 = 8;
/// Limit for a recovery key on standard input.
const MAX_KEY_INPUT_BYTES: u64 = 4096;
/// Default port of a server's first local peer.
const DEFAULT_PEER_PORT: u16 = 9001;
/// A documentation address (RFC 5737, section 3), used only for a route lookup. No packets are sent to it.
const ROUTE_LOOKUP_ADDR: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Init(flags) => init(&flags),
        Command::Invite(flags) => invite(&flags),
        Command::Invitations(flags) => invitations(&flags),
        Command::Cancel(flags) => cancel(&flags),
        Command::Join(flags) => join(flags).await,
        Command::Status(flags) => status(&flags),
        Command::Members(flags) => members::list(&flags),
        Command::Label(flags) => members::label(&flags),
        Command::Retire(flags) => members::retire(&flags),
        Command::Revoke(flags) => members::revoke(&flags),
        Command::Backup(flags) => back_up(&flags),
        Command::Restore(flags) => restore(flags),
        Command::Renew(flags) => renew_through(flags).await,
        Command::Rotate(DataDirFlag { data_dir }) => rotate(&data_dir),
        Command::RequireSignatures(flags) => require_signatures::run(&flags),
        Command::Verify(flags) => verify(&flags),
        Command::Leave(DataDirFlag { data_dir }) => leave(&data_dir),
    }
}

fn init(Init { name, allow_unsigned, directory }: &Init) -> anyhow::Result<()> {
    let dir = &directory.data_dir;
    let _lock = lock(dir)?;
    let machine = pki::init(dir, name).map_err(BadInput::from)?;
    if !allow_unsigned {
        admin::require_signatures(dir).with_context(|| {
            format!(
                "failed to require signatures in the new cluster; run {}",
                Hint::local("cluster require-signatures")
            )
        })?;
    }
    let mut out = Output::default();
    writeln!(out, "Created the cluster {name}. Its first member is this machine, {}.", machine.short())?;
    writeln!(
        out,
        "Keep the CA key {} private: anyone who can read it can enrol machines.",
        pki::authority_key(dir).display()
    )?;
    writeln!(out, "Start the server: {}", start_command(Role::Api, dir))?;
    writeln!(out, "Invite a machine: {}", packaged::command_line("cluster invite", dir))?;
    writeln!(out, "Back up the CA:   {}", packaged::command_line("cluster backup FILE", dir))?;
    Ok(())
}

fn invite(flags: &Invite) -> anyhow::Result<()> {
    let labels = Labels::union(&flags.label).map_err(bad_flag)?;
    let address = flags.address.clone().map_or_else(guess_own_address, Ok)?;
    let terms = Terms { role: flags.role, uses: flags.uses, validity: flags.expires, ephemeral: flags.ephemeral };
    let invited = admin::invite(&flags.directory.data_dir, &address, terms, &labels);
    let invitation = EncodedInvitation(invited.map_err(BadInput::from)?).to_string();
    writeln!(Output::default(), "grapevine cluster join {invitation}")?;
    let is_listening = address.addr().is_none_or(|addr| TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT).is_ok());
    let missing = if is_listening { "" } else { ", which does not respond from this machine" };
    // Use stderr so that stdout contains only the runnable command.
    let mut stderr = io::stderr();
    writeln!(
        stderr,
        "The new machine will connect to {address}{missing}. To use another address, create the invitation \
         with --address HOST:PORT"
    )?;
    if flags.role == Role::Peer
        && let Some(offer) = Offer::load(&flags.directory.data_dir)
    {
        match offer.install_line(&address, &invitation) {
            Ok(line) => writeln!(stderr, "To install Grapevine too, run on each machine:\n  {line}")?,
            Err(error) => writeln!(stderr, "There is no line that installs Grapevine: {}", explain(&error))?,
        }
    }
    Ok(())
}

fn invitations(Invitations { json, directory }: &Invitations) -> anyhow::Result<()> {
    let mut out = Output::default();
    let open = admin::invitations(&directory.data_dir).map_err(BadInput::from)?;
    if *json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&open)?)?);
    }
    if open.is_empty() {
        writeln!(io::stderr(), "No open invitations.")?;
    }
    for Labelled { record: InvitationOut { id, role, expires, used, remaining, ephemeral }, labels } in open {
        let remaining = remaining.map_or_else(|| "unlimited".to_owned(), |count| format!("{count} left"));
        let note = if ephemeral { "  ephemeral" } else { "" };
        writeln!(
            out,
            "{id:.8}  {role}  expires {expires}  {used} used, {remaining}{note}{}",
            members::column(&labels)
        )?;
    }
    Ok(())
}

fn cancel(Cancel { id, directory }: &Cancel) -> anyhow::Result<()> {
    let id = match id.parse() {
        Ok(EncodedInvitation(invitation)) => open_invitations::id_of(invitation.secret),
        Err(_not_an_invitation) => text::unquote(id).to_owned(),
    };
    let InvitationOut { id, .. } = admin::cancel(&directory.data_dir, &id).map_err(BadInput::from)?;
    Ok(writeln!(Output::default(), "Cancelled invitation {id:.8}. Machines that joined with it stay members.")?)
}

async fn join(Join { invitation: EncodedInvitation(invitation), machine_name, directory }: Join) -> anyhow::Result<()> {
    let (dir, mut out) = (&directory.data_dir, Output::default());
    // Check before locking, because a member's peer may be running.
    if pki::has_joined(dir, &invitation).await.map_err(BadInput::from)? {
        let Status { cluster, role, .. } = pki::status(dir)?;
        return Ok(writeln!(out, "This machine is already a member of the cluster {cluster}, with role {role}.")?);
    }
    let _lock = lock(dir)?;
    let admission = enrol(dir, &invitation, machine_name.as_deref(), is_busy).await?;
    writeln!(out, "This machine is now a member of the cluster {}.", admission.cluster)?;
    Ok(writeln!(out, "Start it: {}", start_command(admission.role, dir))?)
}

/// A CA that many machines join at once closes some of their connections.
fn is_busy(error: &io::Error, failures: u32) -> bool {
    failures < MAX_JOIN_RETRIES
        && [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset, ErrorKind::BrokenPipe].contains(&error.kind())
}

fn start_command(role: Role, dir: &Path) -> String {
    let (unit, command) = match role {
        Role::Peer => ("peer", "peer --port 9001 --host 0.0.0.0"),
        Role::Bridge => ("bridge", "bridge --peer HOST:PORT --amqp-url URL"),
        Role::Api => ("server", "serve --peer-host 0.0.0.0"),
    };
    if packaged::is_service_dir(dir) {
        format!("sudo systemctl enable --now grapevine-{unit}")
    } else {
        format!("grapevine {command} --data-dir {}", quote(&dir.to_string_lossy()))
    }
}

fn back_up(Backup { backup: file, directory }: &Backup) -> anyhow::Result<()> {
    let key = backup::save(&directory.data_dir, file).map_err(BadInput::from)?;
    writeln!(Output::default(), "{key}")?;
    let hint = "The backup cannot be restored without this recovery key. Store the key separately from the file: anyone \
     with both can enrol machines.";
    Ok(writeln!(io::stderr(), "{hint}")?)
}

fn restore(Restore { backup: file, recovery_key, directory }: Restore) -> anyhow::Result<()> {
    let dir = &directory.data_dir;
    let _lock = lock(dir)?;
    let key = match recovery_key {
        Some(key) => key,
        None => prompt_recovery_key()?,
    };
    let Status { cluster, machine, .. } = backup::restore(dir, &file, &key).map_err(BadInput::from)?;
    let mut out = Output::default();
    writeln!(
        out,
        "Restored the CA. This machine, {}, can now enrol machines in the cluster {cluster}.",
        machine.short()
    )?;
    writeln!(
        out,
        "Start its server or peer with the address of a peer on any other member: --data-dir {} --peer HOST:PORT",
        dir.display()
    )?;
    writeln!(
        out,
        "Members renew their certificates through the machine that invited them. If that machine is gone, \
         run this on each member, using the address of a peer on this machine:"
    )?;
    Ok(writeln!(out, "grapevine cluster renew HOST:PORT")?)
}

fn prompt_recovery_key() -> anyhow::Result<RecoveryKey> {
    writeln!(io::stderr(), "Enter the recovery key printed by `grapevine cluster backup`:")?;
    let stdin = io::stdin();
    let (mut input, mut bytes) = (stdin.lock().take(MAX_KEY_INPUT_BYTES), Vec::new());
    // A key in a file may be wrapped over several lines.
    loop {
        let is_last = input.read_until(b'\n', &mut bytes)? == 0 || stdin.is_terminal();
        let decoded = text::decode(&bytes).map_err(|error| format!("failed to read the recovery key: {error}"));
        let key = decoded.and_then(|text| text.parse::<RecoveryKey>());
        if key.is_ok() || is_last {
            return Ok(key.map_err(BadInput::RecoveryKey)?);
        }
    }
}

async fn renew_through(Renew { address, directory }: Renew) -> anyhow::Result<()> {
    let dir = &directory.data_dir;
    let could_invite = pki::status(dir).map_err(BadInput::from)?.invites;
    renewal::renew_through(dir, &address).await.map_err(classify_join_error)?;
    let mut out = Output::default();
    writeln!(out, "Renewed this machine's certificate.")?;
    if could_invite && !pki::status(dir)?.invites {
        writeln!(out, "This machine can no longer enrol others. To enable that again, restore a new CA backup.")?;
    }
    Ok(())
}

fn rotate(dir: &Path) -> anyhow::Result<()> {
    let Rotated { follow, left } = rotation::rotate(dir).map_err(BadInput::from)?;
    let mut out = Output::default();
    writeln!(out, "Rotated the CA key. These machines will switch to it when they next renew through this machine:")?;
    let cutoff =
        clock::rfc3339(clock::now_ms().saturating_sub(u64::try_from(RENEWAL_OVERDUE.as_millis()).unwrap_or_default()));
    for member in follow {
        let overdue_note = if member.renewed < cutoff {
            "  (no renewal for over 48 hours; it may be offline or unable to reach this machine)"
        } else {
            ""
        };
        writeln!(out, "{}{overdue_note}", format_member(&member))?;
    }
    writeln!(
        out,
        "Revoke any machine you do not recognise. A member that renews through another machine stays \
         disconnected until you run this on it, using the address of a peer on this machine:"
    )?;
    writeln!(out, "grapevine cluster renew HOST:PORT")?;
    if !left.is_empty() {
        writeln!(
            out,
            "These machines are no longer members, because they were revoked or were invited by another \
             machine. Invite them again if needed:"
        )?;
    }
    for member in left {
        writeln!(out, "{}", format_member(&member))?;
    }
    writeln!(
        out,
        "Earlier invitations, CA backups and copies of this data directory are now invalid: create new ones. \
         Other machines with the old CA key do not switch automatically: restore a new backup on each."
    )?;
    note_if_stopped(dir)
}

fn verify(Verify { receipts, file, directory }: &Verify) -> anyhow::Result<()> {
    let verifier = ReceiptVerifier::of(&directory.data_dir).map_err(BadInput::from)?;
    let bytes = as_invoker(|| fs::read(receipts)).map_err(|error| BadInput::Unreadable(receipts.clone(), error))?;
    let response = text::parse_json(&bytes).map_err(|error| BadInput::NoReceipts(receipts.clone(), error));
    let hash = |file: &PathBuf| as_invoker(|| hash_of(file)).map_err(|error| BadInput::Unreadable(file.clone(), error));
    let (response, expected): (ReceiptsOut, _) = (response?, file.as_ref().map(hash).transpose()?);
    let (mut out, mut valid, mut signers) = (Output::default(), 0, BTreeSet::new());
    for encoded in &response.receipts {
        match verifier.check(encoded) {
            Ok(proof) if expected.is_some_and(|expected| expected != proof.receipt.content) => {
                writeln!(out, "{}, which does not match --file", format_proof(&proof))?;
            }
            Ok(proof) => {
                valid += 1;
                signers.insert(proof.peer);
                writeln!(out, "{}", format_proof(&proof))?;
            }
            Err(error) => writeln!(out, "invalid receipt: {}", explain(&error))?,
        }
    }
    let all = response.receipts.len();
    anyhow::ensure!(valid == all && all > 0, "verification failed: {valid} of {all} receipts are valid");
    // Not a failure: a peer need not select the file, and the number of queried peers is unsigned.
    if signers.len() < response.asked {
        writeln!(
            io::stderr(),
            "Only {} of {} queried peers signed a receipt ({} did not respond). Use `grapevine status` to check that \
             every machine has the file.",
            signers.len(),
            response.asked,
            response.silent
        )?;
    }
    Ok(())
}

fn format_proof(VerifiedReceipt { receipt, peer, machine, is_revoked }: &VerifiedReceipt) -> String {
    let (at, since) = (clock::rfc3339(receipt.at_ms), if *is_revoked { " (now revoked)" } else { "" });
    format!(
        "{at}  {} on machine {}{since} held {} bytes with the BLAKE3 hash {}",
        peer.short(),
        machine.short(),
        receipt.size_bytes,
        receipt.content
    )
}

fn leave(dir: &Path) -> anyhow::Result<()> {
    let _lock = lock(dir)?;
    let cluster = pki::leave(dir).map_err(BadInput::from)?;
    Ok(writeln!(Output::default(), "Left the cluster {cluster} (data directory {}).", dir.display())?)
}

fn status(StatusFlags { json, directory }: &StatusFlags) -> anyhow::Result<()> {
    let (dir, mut out) = (&directory.data_dir, Output::default());
    let status = pki::status(dir).map_err(BadInput::from)?;
    let signatures_required = pki::requires_signatures(dir).map_err(BadInput::from)?;
    let labels = pki::labels(dir).map_err(BadInput::from)?;
    if *json {
        let mut fields: serde_json::Map<_, _> =
            serde_json::from_value(serde_json::to_value(Labelled { record: &status, labels })?)?;
        fields.insert("signatures_required".to_owned(), signatures_required.into());
        return Ok(writeln!(out, "{}", serde_json::to_string(&fields)?)?);
    }
    let note = if status.revoked && status.invites {
        format!(
            " This machine was revoked, so other members reject its connections, but it holds the CA key. Unless \
             you revoked it from another machine with that key, the key was stolen: run {} here.",
            Hint::local("cluster rotate")
        )
    } else if status.revoked {
        " This machine was revoked, so other members reject its connections.".to_owned()
    } else if status.superseded {
        format!(" Warning: {}.", pki::SUPERSEDED)
    } else if status.invites {
        " This machine holds the CA key and can enrol others.".to_owned()
    } else {
        String::new()
    };
    writeln!(
        out,
        "{} is a member of the cluster {} with role {} and machine ID {}.{note}",
        dir.display(),
        status.cluster,
        status.role,
        status.machine.short()
    )?;
    if !labels.is_empty() {
        writeln!(out, "Its labels are {labels}.")?;
    }
    let policy = if signatures_required {
        "required: only servers can publish updates"
    } else {
        "optional: any member can publish updates. See `grapevine cluster require-signatures --help`"
    };
    Ok(writeln!(out, "Signatures are {policy}.")?)
}

/// Guesses the peer address at which other machines can reach this one.
fn guess_own_address() -> io::Result<HostPort> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    // Connecting a UDP socket selects the source address without sending a packet.
    let reached = socket.connect(ROUTE_LOOKUP_ADDR).and_then(|()| socket.local_addr());
    let own = reached.map_or(Ipv4Addr::LOCALHOST.into(), |addr| addr.ip());
    Ok(SocketAddr::new(own, DEFAULT_PEER_PORT).into())
}
