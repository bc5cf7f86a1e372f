//! Reads a fleet configuration: a directory whose `*.toml` files contain only `[[peer.service]]` and `[[peer.deploy]]`
//! tables.

use std::path::{Path, PathBuf};
use std::{fs, io};

use grapevine_base::text;
use grapevine_deploy::deploy::definitions::{Definitions, Reader};
use grapevine_deploy::deploy::target::Target;
use shared::wire::labels::Labels;
use tokio::sync::watch;
use toml::Value;

use crate::args::deploy::{self, Fleet, service};
use crate::config::file;
use crate::config::keys::{dotted, normalise};
use crate::config::lines::Lines;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads for the labels that the machine has at the time.
#[derive(Debug)]
pub(crate) struct LabelledReader(pub(crate) watch::Receiver<Labels>);

impl Reader for LabelledReader {
    fn read(&self, dir: &Path, local: Vec<Target>) -> Definitions {
        let labels = self.0.borrow().clone();
        read(dir, &labels, local)
    }
}

/// Adds the deployments of a machine with `labels` to `local`. Blocking.
pub(crate) fn read(dir: &Path, labels: &Labels, local: Vec<Target>) -> Definitions {
    // The place of each deployment's `after`.
    let mut places: Vec<_> = local.iter().map(|target| target.source.to_string()).collect();
    let mut definitions = Definitions { targets: local, problems: Vec::new() };
    let paths = list(dir).map_err(|problem| definitions.problems.push(problem)).unwrap_or_default();
    for path in paths {
        let name = Path::new(path.file_name().unwrap_or_default());
        let (tables, lines) = match read_tables(&path, name) {
            Ok(found) => found,
            Err(problem) => {
                definitions.problems.push(problem);
                continue;
            }
        };
        for (key, table) in tables {
            let place = |reason: &str| lines.place(name, lines.blamed(&key, reason));
            let fleet = Some(Fleet { labels, file: &name.to_string_lossy() });
            let is_service = key.split('.').nth(1).is_some_and(|kind| normalise(kind) == "service");
            let parsed = if is_service {
                service::parse(&table, fleet)
            } else {
                deploy::parse(&table, fleet).map(Vec::from_iter)
            };
            match parsed.and_then(|targets| deploy::admit(targets, &mut definitions.targets)) {
                Ok(()) => places.resize(definitions.targets.len(), place("after:")),
                Err(reason) => definitions.problems.push(format!("{}: {reason}", place(&reason))),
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
    // Moving a file into a subdirectory must not remove its deployments unnoticed.
    if let Some(nested) = paths.iter().filter_map(|path| visible_entries(path).ok()).flatten().find(|it| is_toml(it)) {
        let nested = nested.strip_prefix(dir).unwrap_or(&nested).display();
        return Err(format!("{nested} is in a subdirectory; move it to the top, or rename it"));
    }
    paths.retain(|path| is_toml(path));
    if paths.is_empty() {
        // Pushing the wrong directory must not remove every deployment.
        return Err("the directory has no *.toml file at its top; to deploy nothing, keep an empty one".to_owned());
    }
    Ok(paths)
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
