//! Reads a fleet configuration: a directory whose `*.toml` files contain only `[[peer.service]]` and `[[peer.deploy]]`
//! tables.

use std::borrow::Borrow;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use grapevine_base::names::QualifiedName;
use grapevine_base::text;
use grapevine_deploy::deploy::conflicts::{admit, endless_waits};
use grapevine_deploy::deploy::definitions::{Definitions, Reader};
use grapevine_deploy::deploy::service::Service;
use shared::wire::labels::Labels;
use shared::wire::status::MAX_DEPLOYMENTS;
use tokio::sync::watch;
use toml::Value;

use crate::args::deploy::{Fleet, Form};
use crate::config::file;
use crate::config::keys::{dotted, normalise};
use crate::config::lines::Lines;

mod archive;
pub(crate) mod preview;

const MAX_FILE_BYTES: u64 = 1 << 20;
const MAX_TOTAL_BYTES: u64 = 4 << 20;
/// Number of problems that are reported.
const MAX_PROBLEMS: usize = 10;
/// The extensions that say that a file's tables are not meant to apply, and those of editors' and `patch`'s leftovers.
const INACTIVE: [&str; 11] = ["bak", "disabled", "example", "md", "old", "orig", "rej", "save", "swo", "swp", "tmp"];
const NO_DIRECTORY: &str = "the fleet configuration must be a directory of *.toml files";
/// Pushing the wrong directory must not remove every deployment.
const NO_FILE: &str = "the directory has no *.toml file at its top; to deploy nothing, keep an empty one";

/// Reads for the labels that the machine has at the time.
#[derive(Debug)]
pub(crate) struct LabelledReader(pub(crate) watch::Receiver<Labels>);

impl Reader for LabelledReader {
    fn read(&self, dir: &Path, local: Vec<Arc<Service>>) -> Definitions {
        let labels = self.0.borrow().clone();
        read(dir, &labels, local)
    }

    fn find_misplaced(&self, dir: &Path) -> Option<String> {
        find_misplaced(dir)
    }
}

/// One file of a fleet configuration.
struct Document {
    name: PathBuf,
    /// Each service's table, with its dotted key.
    tables: Vec<(String, Value)>,
    lines: Lines,
}

/// The machine for which the tables are read.
#[derive(Clone, Copy)]
struct Machine<'a> {
    labels: &'a Labels,
    /// See [`Fleet::is_remote`].
    is_remote: bool,
    /// Whether the machine's local deployments of a name are known.
    is_visible: &'a dyn Fn(&QualifiedName) -> bool,
}

/// Adds the services of a machine with `labels` to `local`. Blocking.
pub(crate) fn read(dir: &Path, labels: &Labels, local: Vec<Arc<Service>>) -> Definitions {
    let machine = Machine { labels, is_remote: false, is_visible: &|_| true };
    let mut definitions = match list(dir) {
        Ok(paths) => define(paths.iter().map(|path| read_document(path)), machine, local),
        Err(problem) => Definitions { services: local, problems: vec![problem] },
    };
    // Grapevine 0.4.0 accepted every other misplaced file, so a machine only warns about those.
    definitions.problems.extend(find_misplaced_among(dir, |name| is_toml(name) && name.iter().count() == 2));
    definitions
}

fn define(
    documents: impl Iterator<Item = Result<impl Borrow<Document>, String>>,
    Machine { labels, is_remote, is_visible }: Machine<'_>,
    local: Vec<Arc<Service>>,
) -> Definitions {
    // The place of each service's `after`.
    let mut places: Vec<_> = local.iter().map(|service| service.source.to_string()).collect();
    let mut definitions = Definitions { services: local, problems: Vec::new() };
    'files: for document in documents {
        let Definitions { services, problems } = &mut definitions;
        problems.truncate(MAX_PROBLEMS);
        let Ok(document) = document.map_err(|problem| problems.push(problem)) else { continue };
        let Document { name, tables, lines } = document.borrow();
        for (key, table) in tables {
            let place = |reason: &str| lines.place(name, lines.blamed(key, reason));
            let fleet = Some(Fleet { labels, file: &name.to_string_lossy(), is_remote });
            let is_service = key.split('.').nth(1).is_some_and(|kind| normalise(kind) == "service");
            let form = if is_service { Form::Service } else { Form::Deploy };
            let problem = match form.tolerate(table, fleet) {
                Ok(Some(service)) => {
                    let lack = service.lack.as_ref().map(|lack| lack.reason.clone());
                    admit(service, services).err().or(lack)
                }
                parsed => parsed.err(),
            };
            places.resize(services.len(), place("after:"));
            let Some(reason) = problem else { continue };
            if problems.len() < MAX_PROBLEMS {
                problems.push(format!("{}: {reason}", place(&reason)));
            }
            if services.iter().map(|it| it.artifacts.len()).sum::<usize>() >= MAX_DEPLOYMENTS {
                break 'files;
            }
        }
    }
    // An invalid table may be the one that is awaited.
    if definitions.problems.is_empty() {
        let Definitions { services, problems } = &mut definitions;
        for (service, place) in services.iter().zip(places) {
            problems.extend(endless_waits(service, services, is_visible).map(|wait| format!("{place}: {wait}")));
        }
    }
    definitions
}

/// Returns the visible `*.toml` files at the top of `dir`, sorted by name.
fn list(dir: &Path) -> Result<Vec<PathBuf>, String> {
    if !dir.is_dir() {
        return Err(NO_DIRECTORY.to_owned());
    }
    let mut paths = visible_entries(dir).map_err(|error| format!("failed to list {}: {error}", dir.display()))?;
    paths.retain(|path| is_toml(path));
    if paths.is_empty() {
        return Err(NO_FILE.to_owned());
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
    find_misplaced_among(dir, |_| true)
}

fn find_misplaced_among(dir: &Path, is_included: impl Fn(&Path) -> bool) -> Option<String> {
    let mut unvisited = visible_entries(dir).ok()?;
    unvisited.retain(|path| !is_toml(path));
    while let Some(path) = unvisited.pop() {
        let Ok(found) = path.symlink_metadata() else { continue };
        if found.is_dir() {
            unvisited.extend(visible_entries(&path).unwrap_or_default());
        }
        let name = path.strip_prefix(dir).unwrap_or(&path);
        if found.is_file()
            && is_included(name)
            && may_be_misplaced(&path, found.len())
            && fs::read(&path).is_ok_and(|it| has_deployments(&it))
        {
            return Some(describe_misplaced(name));
        }
    }
    None
}

fn may_be_misplaced(name: &Path, size_bytes: u64) -> bool {
    // Some editors number their leftovers, as nano does with `a.toml.save.1`.
    let is_numbered = name.extension().is_some_and(|it| it.as_encoded_bytes().iter().all(u8::is_ascii_digit));
    let unnumbered = if is_numbered { name.with_extension("") } else { name.to_owned() };
    let is_inactive =
        unnumbered.extension().is_some_and(|it| INACTIVE.iter().any(|known| it.eq_ignore_ascii_case(known)));
    let is_leftover = matches!(name.file_name().map(OsStr::as_encoded_bytes), Some([.., b'~'] | [b'#', .., b'#']));
    size_bytes <= MAX_TOTAL_BYTES && !is_inactive && !is_leftover
}

fn describe_misplaced(name: &Path) -> String {
    let problem = if is_toml(name) { "is in a subdirectory" } else { "is not a *.toml file" };
    let remedy = "make it a *.toml file at the top, or add .disabled to its name";
    format!("{} {problem}, so its deployments would not apply; {remedy}", name.display())
}

fn has_deployments(bytes: &[u8]) -> bool {
    let is_header = |line: &str| {
        let key = normalise(line.trim_start_matches(['[', ' ', '\t']));
        ["peer.deploy", "peer.service", "peer]"].iter().any(|start| key.starts_with(start))
    };
    text::decode(bytes).is_ok_and(|text| text.lines().any(is_header))
}

fn visible_entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.file_name().is_some_and(|name| !is_hidden(name)));
    paths.sort();
    Ok(paths)
}

fn is_hidden(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}

fn is_toml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
}

fn read_document(path: &Path) -> Result<Document, String> {
    let name = Path::new(path.file_name().unwrap_or_default());
    check_file(name, fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file).map(|found| found.len()))?;
    parse_document(name, &decode(name, fs::read(path))?)
}

/// `size_bytes` is `None` for anything but a regular file.
fn check_file(name: &Path, size_bytes: Option<u64>) -> Result<(), String> {
    if size_bytes.is_none_or(|size_bytes| size_bytes > MAX_FILE_BYTES) {
        return Err(format!("{} must be a regular file of at most 1 MiB", name.display()));
    }
    Ok(())
}

fn decode(name: &Path, bytes: io::Result<Vec<u8>>) -> Result<String, String> {
    let text = bytes.and_then(|bytes| Ok(text::decode(&bytes)?.replace("\r\n", "\n")));
    text.map_err(|error| format!("failed to read {}: {error}", name.display()))
}

fn parse_document(name: &Path, text: &str) -> Result<Document, String> {
    let document = file::parse(text)
        .map_err(|(line, reason)| format!("{} at line {line}: not valid TOML: {reason}", name.display()))?;
    let lines = Lines::new(text);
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
    Ok(Document { name: name.to_owned(), tables, lines })
}
