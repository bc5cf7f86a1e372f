//! `grapevine cluster require-signatures`: checks the members' versions and turns enforcement on.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use grapevine_fleet::store::{MachineVersion, machine_versions};
use grapevine_net::pki::{self, Cluster, admin};
use shared::format::printable;
use shared::wire::enrolment::MemberOut;

use crate::args::cluster::RequireSignatures;
use crate::commands::BadInput;
use crate::commands::cluster::members::note_if_stopped;
use crate::output::Output;

/// Software versions with this prefix do not support signatures.
const TOO_OLD: &str = "0.1.";

pub(super) fn run(RequireSignatures { force, directory }: &RequireSignatures) -> anyhow::Result<()> {
    let (dir, mut out) = (&directory.data_dir, Output::default());
    let members = admin::members(dir).map_err(BadInput::from)?;
    let was_required = pki::requires_signatures(dir)?;
    if !was_required {
        let roster = match machine_versions(dir) {
            Err(_unreadable) if *force => Vec::new(),
            roster => roster.context("failed to read the machines' versions; use --force to skip the check")?,
        };
        let unready = unready_machines(dir, &members, &roster)?;
        for machine in &unready {
            writeln!(out, "{}", printable(machine))?;
        }
        anyhow::ensure!(
            unready.is_empty() || *force,
            "cannot require signatures: the listed machines may not support them. Upgrade or revoke them, or check \
             `grapevine --version` on each and use --force. Servers and bridges of release 0.1.0 could no longer \
             publish; its peers would receive files without verifying them"
        );
    }
    admin::require_signatures(dir).map_err(BadInput::from)?;
    writeln!(out, "Signatures are {} required.", if was_required { "already" } else { "now" })?;
    if was_required { Ok(()) } else { note_if_stopped(dir) }
}

/// Describes the other machines whose version is too old or unknown.
fn unready_machines(dir: &Path, members: &[MemberOut], roster: &[MachineVersion]) -> anyhow::Result<Vec<String>> {
    let revoked = members.iter().filter(|member| member.revoked).map(|member| member.machine);
    let mut checked: BTreeSet<_> = revoked.chain([pki::status(dir)?.machine]).collect();
    let too_old =
        roster.iter().filter(|machine| machine.version.starts_with(TOO_OLD) && !checked.contains(&machine.id));
    let mut lines: Vec<_> = too_old
        .map(|MachineVersion { id, name, version }| format!("{}  peer  {name}  too old ({version})", id.short()))
        .collect();
    checked.extend(roster.iter().filter(|machine| !machine.version.is_empty()).map(|machine| machine.id));
    // Ephemeral machines stay in the member registry after they expire from the roster.
    if !roster.is_empty() {
        let listed: BTreeSet<_> = roster.iter().map(|machine| machine.id).collect();
        let peers = Cluster::of(dir)?.unwrap_or_default().enrolled_peers()?.unwrap_or_default();
        let expired = peers.iter().filter(|peer| peer.ephemeral && !listed.contains(&peer.machine));
        checked.extend(expired.map(|peer| peer.machine));
    }
    for MemberOut { machine, role, host, .. } in members.iter().filter(|member| !checked.contains(&member.machine)) {
        lines.push(format!("{}  {role}  {host}  version unknown", machine.short()));
    }
    Ok(lines)
}
