//! `grapevine cluster members`, `label`, `retire` and `revoke`.

use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use grapevine_fleet::store::member_names;
use grapevine_net::pki;
use grapevine_net::pki::admin::{self, LabellingError, Revoked};
use shared::ids::PeerId;
use shared::wire::enrolment::MemberOut;
use shared::wire::labels::{Labelled, Labels};

use crate::args::cluster::{Label, Members, Revoke};
use crate::commands::data_dir::lock;
use crate::commands::{BadInput, bad_flag};
use crate::output::Output;

pub(super) fn list(Members { json, label, directory }: &Members) -> anyhow::Result<()> {
    let mut out = Output::default();
    let mut members = admin::members(&directory.data_dir).map_err(BadInput::from)?;
    members.retain(|member| label.iter().all(|selector| member.labels.has_all(selector)));
    if *json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&members)?)?);
    }
    let own = pki::status(&directory.data_dir)?.machine;
    for Labelled { record, labels } in members {
        let note = if record.machine == own { "  (this machine)" } else { "" };
        writeln!(out, "{}{}{note}", format_member(&record), column(&labels))?;
    }
    Ok(())
}

pub(super) fn label(Label { machine, labels, directory }: &Label) -> anyhow::Result<()> {
    let dir = &directory.data_dir;
    let id = find(dir, machine)?;
    let all = admin::add_labels(dir, id, labels).map_err(|error| match error {
        LabellingError::Cluster(error) => BadInput::from(error).into(),
        error => bad_flag(error),
    })?;
    let mut out = Output::default();
    writeln!(out, "Machine {machine} has the labels {all}. Labels are only added, never replaced.")?;
    Ok(writeln!(out, "They take effect when it renews its certificate: within a day, or when you restart its peer.")?)
}

/// Finds a member by its ID, a prefix of that, or its name in the registry or the roster.
fn find(dir: &Path, machine: &str) -> anyhow::Result<PeerId> {
    // A damaged roster must not prevent a revocation.
    let aliases = match machine.parse::<PeerId>() {
        Ok(_) => Vec::new(),
        Err(_not_an_id) => member_names(dir).context("failed to read machine names; use the full machine ID")?,
    };
    Ok(admin::find_machine(dir, machine, &aliases).map_err(BadInput::from)?)
}

pub(super) fn format_member(MemberOut { machine, role, since, host, revoked, .. }: &MemberOut) -> String {
    format!("{}  {role}  since {since}  {host}{}", machine.short(), if *revoked { "  revoked" } else { "" })
}

/// Formats labels for the end of a line.
pub(super) fn column(labels: &Labels) -> String {
    if labels.is_empty() { String::new() } else { format!("  {labels}") }
}

pub(super) fn retire(Revoke { machine, directory }: &Revoke) -> anyhow::Result<()> {
    let dir = &directory.data_dir;
    print_revocation(&admin::retire(dir, find(dir, machine)?).map_err(BadInput::from)?)?;
    writeln!(Output::default(), "Deliveries no longer wait for it, and its invitation stays valid.")?;
    note_if_stopped(dir)
}

pub(super) fn revoke(Revoke { machine, directory }: &Revoke) -> anyhow::Result<()> {
    let dir = &directory.data_dir;
    let open_before = admin::invitations(dir).map_err(BadInput::from)?;
    let revoked = admin::revoke(dir, &find(dir, machine)?.to_string()).map_err(BadInput::from)?;
    print_revocation(&revoked)?;
    let mut out = Output::default();
    let still_open = admin::invitations(dir)?;
    for id in open_before.into_iter().map(|open| open.record.id) {
        if still_open.iter().all(|open| open.record.id != id) {
            writeln!(out, "Invitation {id:.8} is no longer valid. Create a new one to enrol more machines.")?;
        }
    }
    if !revoked.companions.is_empty() {
        let companions: Vec<_> = revoked.companions.iter().map(PeerId::short).collect();
        writeln!(out, "These machines used the same invitation and are still members: {}", companions.join(", "))?;
    }
    note_if_stopped(dir)
}

fn print_revocation(Revoked { machine, is_known, .. }: &Revoked) -> anyhow::Result<()> {
    let mut out = Output::default();
    if !is_known {
        writeln!(
            out,
            "This ID is not in the local member registry. If {} is a peer ID from the dashboard, revoking it \
             has no effect: run `grapevine cluster status` on the machine to get its machine ID.",
            machine.short()
        )?;
    }
    Ok(writeln!(out, "Revoked machine {}.", machine.short())?)
}

/// Says that a change has yet to be broadcast, if no server or peer holds the lock on `dir`.
pub(super) fn note_if_stopped(dir: &Path) -> anyhow::Result<()> {
    if lock(dir).is_ok() {
        let dir = dir.display();
        writeln!(
            Output::default(),
            "Other members have not been notified yet: start the server or peer that uses {dir}."
        )?;
    }
    Ok(())
}
