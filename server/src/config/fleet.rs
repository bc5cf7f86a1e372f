//! Reads a fleet configuration: a directory whose `*.toml` files contain only `[[peer.service]]` and `[[peer.deploy]]`
//! tables.

use std::path::{Path, PathBuf};
use std::{fs, io};

use grapevine_base::text;
use grapevine_deploy::deploy::definitions::{Definitions, Reader};
use grapevine_deploy::deploy::target::Target;
use shared::wire::labels::Labels;
use shared::wire::status::MAX_DEPLOYMENTS;
use tokio::sync::watch;
use toml::Value;

use crate::args::deploy::{self, Fleet, service};
use crate::config::file;
use crate::config::keys::{dotted, normalise};
use crate::config::lines::Lines;

const MAX_FILE_BYTES: u64 = 1 << 20;
const MAX_TOTAL_BYTES: u64 = 4 << 20;
/// Number of problems that are reported.
const MAX_PROBLEMS: usize = 10;
/// The extensions that say that a file's tables are not meant to apply.
const INACTIVE: [&str; 5] = ["bak", "disabled", "example", "md", "orig"];

/// Reads for the labels that the machine has at the time.
#[derive(Debug)]
pub(crate) struct LabelledReader(pub(crate) watch::Receiver<Labels>);

impl Reader for LabelledReader {
    fn read(&self, dir: &Path, local: Vec<Target>) -> Definitions {
        let labels = self.0.borrow().clone();
        read(dir, &labels, local)
    }

    fn find_misplaced(&self, dir: &Path) -> Option<String> {
        find_misplaced(dir)
    }
}

/// Adds the deployments of a machine with `labels` to `local`. Blocking.
pub(crate) fn read(dir: &Path, labels: &Labels, local: Vec<Target>) -> Definitions {
    // The place of each deployment's `after`.
    let mut places: Vec<_> = local.iter().map(|target| target.source.to_string()).collect();
    let mut definitions = Definitions { targets: local, problems: Vec::new() };
    let paths = list(dir).map_err(|problem| definitions.problems.push(problem)).unwrap_or_default();
    'files: for path in paths {
        let name = Path::new(path.file_name().unwrap_or_default());
        let Definitions { targets, problems } = &mut definitions;
        problems.truncate(MAX_PROBLEMS);
        let Ok((tables, lines)) = read_tables(&path, name).map_err(|problem| problems.push(problem)) else { continue };
        for (key, table) in tables {
            let place = |reason: &str| lines.place(name, lines.blamed(&key, reason));
            let fleet = Some(Fleet { labels, file: &name.to_string_lossy() });
            let is_service = key.split('.').nth(1).is_some_and(|kind| normalise(kind) == "service");
            let parse = if is_service { service::parse } else { deploy::parse };
            let parsed = deploy::tolerate(parse, &table, fleet);
            let lack = parsed.as_ref().ok().and_then(|table| Some(table.first()?.lack.as_ref()?.reason.clone()));
            let problem = parsed.and_then(|table| deploy::admit(table, targets)).err().or(lack);
            places.resize(targets.len(), place("after:"));
            let Some(reason) = problem else { continue };
            if problems.len() < MAX_PROBLEMS {
                problems.push(format!("{}: {reason}", place(&reason)));
            }
            if targets.len() >= MAX_DEPLOYMENTS {
                break 'files;
            }
        }
    }
    // An invalid table may be the one that is awaited.
    if definitions.problems.is_empty() {
        let Definitions { targets, problems } = &mut definitions;
        let located = targets.iter().zip(places);
        problems
            .extend(located.filter_map(|(it, place)| Some(format!("{place}: {}", deploy::endless_wait(it, targets)?))));
    }
    definitions
}

/// Returns the visible `*.toml` files at the top of `dir`, sorted by name.
fn list(dir: &Path) -> Result<Vec<PathBuf>, String> {
    if !dir.is_dir() {
        return Err("the fleet configuration must be a directory of *.toml files".to_owned());
    }
    let mut paths = visible_entries(dir).map_err(|error| format!("failed to list {}: {error}", dir.display()))?;
    paths.retain(|path| is_toml(path));
    if paths.is_empty() {
        // Pushing the wrong directory must not remove every deployment.
        return Err("the directory has no *.toml file at its top; to deploy nothing, keep an empty one".to_owned());
    }
    if paths.iter().filter_map(|path| path.metadata().ok()).map(|found| found.len().min(MAX_FILE_BYTES)).sum::<u64>()
        > MAX_TOTAL_BYTES
    {
        return Err("the *.toml files must have at most 4 MiB together".to_owned());
    }
    Ok(paths)
}

/// Describes a file with deployments that is not read. Moving or misnaming one must not remove them unnoticed.
pub(crate) fn find_misplaced(dir: &Path) -> Option<String> {
    let mut unvisited = visible_entries(dir).ok()?;
    unvisited.retain(|path| !is_toml(path));
    while let Some(path) = unvisited.pop() {
        let Ok(found) = path.symlink_metadata() else { continue };
        if found.is_dir() {
            unvisited.extend(visible_entries(&path).unwrap_or_default());
        }
        let is_inactive =
            path.extension().is_some_and(|it| INACTIVE.iter().any(|known| it.eq_ignore_ascii_case(known)));
        if found.is_file() && found.len() <= MAX_TOTAL_BYTES && !is_inactive && has_deployments(&path) {
            let name = path.strip_prefix(dir).unwrap_or(&path);
            let problem = if is_toml(name) { "is in a subdirectory" } else { "is not a *.toml file" };
            let remedy = "make it a *.toml file at the top, or add .disabled to its name";
            return Some(format!("{} {problem}, so its deployments would not apply; {remedy}", name.display()));
        }
    }
    None
}

fn has_deployments(path: &Path) -> bool {
    let is_header = |line: &str| {
        let key = normalise(line.trim_start_matches(['[', ' ', '\t']));
        ["peer.deploy", "peer.service", "peer]"].iter().any(|start| key.starts_with(start))
    };
    text::read(path).is_ok_and(|text| text.lines().any(is_header))
}

fn visible_entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b".")));
    paths.sort();
    Ok(paths)
}

fn is_toml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
}

/// Returns each deployment's table with its dotted key. Messages call the file `name`.
fn read_tables(path: &Path, name: &Path) -> Result<(Vec<(String, Value)>, Lines), String> {
    if !fs::symlink_metadata(path).is_ok_and(|found| found.is_file() && found.len() <= MAX_FILE_BYTES) {
        return Err(format!("{} must be a regular file of at most 1 MiB", name.display()));
    }
    let text = text::read(path).map_err(|error| format!("failed to read {}: {error}", name.display()))?;
    let document = file::parse(&text)
        .map_err(|(line, reason)| format!("{} at line {line}: not valid TOML: {reason}", name.display()))?;
    let lines = Lines::new(&text);
    let refuse = |key: &str| {
        format!("{}: expected only [[peer.service]] and [[peer.deploy]] tables, not {key:?}", lines.place(name, key))
    };
    let mut tables = Vec::new();
    for (outer, value) in &document {
        let peer = if normalise(outer) == "peer" { value.as_table() } else { None };
        for (inner, value) in peer.ok_or_else(|| refuse(outer))? {
            let key = dotted(outer, inner);
            match value {
                _ if !["service", "deploy"].contains(&normalise(inner).as_str()) => return Err(refuse(&key)),
                Value::Array(items) => {
                    tables.extend((0..).zip(items).map(|(index, item)| (format!("{key}.{index}"), item.clone())));
                }
                table => tables.push((key, table.clone())),
            }
        }
    }
    Ok((tables, lines))
}
