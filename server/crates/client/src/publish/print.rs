//! Prints the results of the commands that work with names. Every function fails if `out` cannot be written.
#![expect(clippy::missing_errors_doc, reason = "stated once for the module")]

use std::io::{self, Write};
use std::path::Path;

use shared::format::{bytes, counted, printable};
use shared::wire::directory::MEDIA_TYPE;
use shared::wire::fleet::{RolloutMachine, RolloutOut, RolloutState};
use shared::wire::names::PublishOut;
use shared::wire::rest::FileOut;

use crate::status::print::print_machines;
use crate::terminal::align;
pub use crate::terminal::print_json as json;

/// Number of hexadecimal digits shown of a content hash.
const HASH_DIGITS: usize = 12;

/// `restored` is the version whose content a rollback published.
pub fn published(
    PublishOut { file, changed }: &PublishOut,
    restored: Option<u64>,
    out: &mut impl Write,
) -> io::Result<()> {
    match restored {
        _ if !changed => writeln!(out, "{}: unchanged", label(file)),
        Some(version) => writeln!(out, "{}: published the content of v{version}", label(file)),
        None => writeln!(out, "{}: published a {} of {}", label(file), kind(file), bytes(file.size_bytes)),
    }
}

/// Prints the counts, and the expected machines that are not done.
pub fn rollout(rollout: &RolloutOut, out: &mut impl Write) -> io::Result<()> {
    let RolloutOut { filename, owner_id, version, counts, .. } = rollout;
    let superseded = if rollout.superseded { " (superseded)" } else { "" };
    let summary = match counts.expected {
        0 if rollout.superseded => "no results".to_owned(),
        0 => format!("no machine selects {owner_id}/{filename}"),
        expected => format!("{} of {} done", counts.done, counted(expected.into(), "machine")),
    };
    let skipped = if counts.skipped > 0 { format!(", {} skipped", counts.skipped) } else { String::new() };
    writeln!(out, "{}", printable(&format!("{filename} v{version}{superseded}: {summary}{skipped}")))?;
    let is_open = |machine: &&RolloutMachine| !matches!(machine.state, RolloutState::Done | RolloutState::Skipped);
    let detail = |machine: &RolloutMachine| match (machine.current_version, machine.state) {
        (Some(current), RolloutState::Failed) if current < *version => {
            format!("{} (still on v{current})", machine.detail)
        }
        (Some(current), _) => format!("{} (on v{current})", machine.detail),
        (None, _) => machine.detail.clone(),
    };
    print_machines(&rollout.machines.iter().filter(is_open).collect::<Vec<_>>(), detail, out)
}

pub fn pulled(file: &FileOut, path: &Path, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{}: saved as {}", label(file), printable(&path.to_string_lossy()))
}

pub fn removed(file: &FileOut, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{}: deleted; machines that deploy it keep their live release", label(file))
}

pub fn names(files: &[FileOut], out: &mut impl Write) -> io::Result<()> {
    let row = |file: &FileOut| {
        let rollout = file.rollout.map(|counts| counts.to_string()).unwrap_or_default();
        let (version, kind) = (format!("v{}", file.version), kind(file).to_owned());
        [file.filename.clone(), version, kind, bytes(file.size_bytes), time(file), rollout]
    };
    table(["NAME", "VERSION", "KIND", "SIZE", "UPDATED", "ROLLOUT"], files.iter().map(row), out)
}

pub fn history(versions: &[FileOut], out: &mut impl Write) -> io::Result<()> {
    let row = |file: &FileOut| {
        let content =
            if file.pruned { "pruned".to_owned() } else { file.content_hash.chars().take(HASH_DIGITS).collect() };
        [format!("v{}", file.version), time(file), bytes(file.size_bytes), content]
    };
    table(["VERSION", "PUBLISHED", "SIZE", "CONTENT"], versions.iter().map(row), out)
}

fn table<const N: usize>(
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    out: &mut impl Write,
) -> io::Result<()> {
    let lines = align(std::iter::once(headings.map(str::to_owned)).chain(rows));
    lines.iter().try_for_each(|line| writeln!(out, "{line}"))
}

fn label(file: &FileOut) -> String {
    format!("{} v{}", printable(&file.filename), file.version)
}

fn kind(file: &FileOut) -> &'static str {
    if file.content_type == MEDIA_TYPE { "directory" } else { "file" }
}

/// Omits fractions of a second.
fn time(file: &FileOut) -> String {
    file.updated_at.split_once('.').map_or_else(|| file.updated_at.clone(), |(seconds, _)| format!("{seconds}Z"))
}
