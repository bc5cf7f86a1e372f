//! `grapevine cluster members` and `cluster label`.

use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use grapevine_fleet::store::member_names;
use grapevine_net::pki;
use grapevine_net::pki::admin::{self, LabellingError};
use shared::ids::PeerId;
use shared::wire::enrolment::MemberOut;
use shared::wire::labels::{Labelled, Labels};

use crate::args::cluster::{Label, Members};
use crate::commands::{BadInput, bad_flag};
use crate::output::Output;

pub(super) fn list(Members { json, label, directory }: &Members) -> anyhow::Result<()> {
    let mut out = Output::default();
    let mut members = admin::labelled_members(&directory.data_dir).map_err(BadInput::from)?;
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
pub(super) fn find(dir: &Path, machine: &str) -> anyhow::Result<PeerId> {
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
