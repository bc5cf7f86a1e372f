//! Prints the results of the commands that work with names. Every function fails if `out` cannot be written.

use std::io::{self, Write};
use std::path::Path;

use grapevine_base::spelling::spelled;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut, SkipCause};
use grapevine_control::wire::deploy_status::{Outcome, VersionOut};
use grapevine_control::wire::lock::LockOut;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::releases::Note;
use shared::format::{bytes, natural, printable};
use shared::wire::directory::MEDIA_TYPE;
use shared::wire::fleet::RolloutState;
use shared::wire::rest::FileOut;

use crate::deployed::Deployed;
use crate::duplicates::Duplicates;
use crate::report;
pub use crate::terminal::print_json as json;
use crate::terminal::{align, shorten, whole_seconds};

/// Number of hexadecimal digits shown of a content hash.
const HASH_DIGITS: usize = 12;

/// `restored` is the version whose content a rollback published.
pub fn publication(
    PublishOut { file, changed, with, .. }: &PublishOut,
    restored: Option<u64>,
    out: &mut impl Write,
) -> io::Result<()> {
    match restored {
        _ if !changed => writeln!(out, "{}: unchanged", label(file)),
        Some(version) => writeln!(out, "{}: published the content of v{version}", label(file)),
        None => writeln!(out, "{}: published a {} of {}", label(file), kind(file), bytes(file.size_bytes)),
    }?;
    with.iter().try_for_each(|other| match restored {
        Some(version) if other.changed => {
            writeln!(
                out,
                "{}: published the content that belongs with {} v{version}",
                label(&other.file),
                printable(&spelled(&file.owner_id, &file.filename))
            )
        }
        Some(_) | None => publication(other, None, out),
    })
}

/// Prints the counts, the expected machines that are not done, and those that are skipped although they run a version or
/// may have a mistyped name.
pub fn delivery(delivery: &DeliveryOut, out: &mut impl Write) -> io::Result<()> {
    let is_mistyped = |machine: &DeliveryMachine| machine.skipped == Some(SkipCause::UnknownName);
    let is_open = |machine: &DeliveryMachine| match machine.state {
        RolloutState::Done => false,
        RolloutState::Skipped => machine.current_version.is_some() || is_mistyped(machine),
        _ => true,
    };
    report::print(delivery, is_open, out)
}

pub fn pulled(file: &FileOut, path: &Path, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{}: saved as {}", label(file), printable(&path.to_string_lossy()))
}

pub fn removed(file: &FileOut, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{}: deleted; machines that deploy it keep their live release", label(file))
}

/// Says what a request to lock or unlock an artifact has done.
pub fn lock(name: &str, LockOut { lock, operation, .. }: &LockOut, out: &mut impl Write) -> io::Result<()> {
    let state = match (lock, operation) {
        (Some(lock), Some(_)) => lock.describe(),
        (Some(lock), None) => format!("already {}", lock.describe()),
        (None, Some(_)) => "unlocked".to_owned(),
        (None, None) => "not locked".to_owned(),
    };
    writeln!(out, "{}: {state}", printable(name))
}

/// Lists the files of one owner.
pub fn own_names(files: &[FileOut], deployed: &Deployed, out: &mut impl Write) -> io::Result<()> {
    let duplicates = Duplicates::among(files.iter().map(|file| (file.filename.clone(), file.id.as_str())));
    let row = |file: &FileOut| {
        let rollout = deployed.summary(&file.id, file.rollout);
        let (version, kind) = (format!("v{}", file.version), kind(file).to_owned());
        [file.filename.clone(), version, kind, bytes(file.size_bytes), time(file), rollout, duplicates.cell(&file.id)]
    };
    table(
        ["NAME", "VERSION", "KIND", "SIZE", "UPDATED", "DELIVERY", duplicates.heading()],
        by_name(files.iter().map(row)),
        out,
    )?;
    duplicates.explain(out)
}

/// Lists versions and aborted rollouts, in those columns that any row has a value for.
pub fn versions(versions: &[VersionOut], out: &mut impl Write) -> io::Result<()> {
    let is_deployed = versions.iter().any(|version| version.outcome.is_some() || version.running > 0);
    let mut rows = Vec::new();
    for VersionOut { file, outcome, running, note, aborted, .. } in versions {
        rows.extend(aborted.iter().map(|rollout| {
            let outcome =
                rollout.reason.as_ref().map_or_else(|| "superseded".to_owned(), |reason| format!("aborted: {reason}"));
            let [publisher, message] = describe(&rollout.note, rollout.note.subject_of_aborted());
            let content = rollout.content_hash.chars().take(HASH_DIGITS).collect();
            let time = whole_seconds(&rollout.started_at);
            ["-".to_owned(), time, bytes(rollout.size_bytes), content, String::new(), outcome, publisher, message]
        }));
        let [version, time, size, content] = history_row(file);
        let Outcome { live, unhealthy, failed, offline } = outcome.unwrap_or_default();
        let counts = [(live, "went live"), (unhealthy, "unhealthy later"), (failed, "failed"), (offline, "offline")];
        let counts = counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
        let running = if is_deployed { running.to_string() } else { String::new() };
        let [publisher, message] = describe(note, note.subject());
        rows.push([version, time, size, content, running, counts.collect::<Vec<_>>().join(", "), publisher, message]);
    }
    let mut headings = ["VERSION", "PUBLISHED", "SIZE", "CONTENT", "RUNNING", "OUTCOME", "PUBLISHER", "MESSAGE"];
    for (column, heading) in headings.iter_mut().enumerate() {
        if rows.iter().all(|row| row.get(column).is_some_and(String::is_empty)) {
            *heading = "";
        }
    }
    table(headings, rows.into_iter(), out)
}

fn describe(note: &Note, subject: String) -> [String; 2] {
    [printable(note.publisher.as_deref().unwrap_or_default()), shorten(subject)]
}

/// Like [`own_names`], for the files of several owners.
pub fn all_names(files: &[DeliveryOut], deployed: &Deployed, out: &mut impl Write) -> io::Result<()> {
    let duplicates = Duplicates::among(files.iter().map(|file| (file.name(), file.id.as_str())));
    let row = |file: &DeliveryOut| {
        let summary = deployed.summary(&file.id, Some(file.counts));
        [file.name(), format!("v{}", file.version), bytes(file.size_bytes), summary, duplicates.cell(&file.id)]
    };
    table(["NAME", "VERSION", "SIZE", "DELIVERY", duplicates.heading()], by_name(files.iter().map(row)), out)?;
    duplicates.explain(out)
}

/// Files with one name keep their order.
fn by_name<const N: usize>(rows: impl Iterator<Item = [String; N]>) -> impl Iterator<Item = [String; N]> {
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by_cached_key(|row| row.first().map(|name| natural(name)));
    rows.into_iter()
}

fn history_row(file: &FileOut) -> [String; 4] {
    let content = if file.pruned { "pruned".to_owned() } else { file.content_hash.chars().take(HASH_DIGITS).collect() };
    [format!("v{}", file.version), time(file), bytes(file.size_bytes), content]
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
    format!("{} v{}", printable(&spelled(&file.owner_id, &file.filename)), file.version)
}

fn kind(file: &FileOut) -> &'static str {
    if file.content_type == MEDIA_TYPE { "directory" } else { "file" }
}

fn time(file: &FileOut) -> String {
    whole_seconds(&file.updated_at)
}
