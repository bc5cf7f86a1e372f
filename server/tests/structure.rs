//! Structural rules for the source tree that neither Cargo nor clippy checks.
#![cfg(test)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Returns every Rust file in the workspace, without its unit tests, keyed by relative path.
fn sources() -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut sources = BTreeMap::new();
    let mut pending = ["server", "shared", "web"].map(|dir| root.join(dir)).to_vec();
    while let Some(path) = pending.pop() {
        if path.is_dir() && !path.ends_with("target") {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod").next().unwrap();
            sources.insert(path.strip_prefix(root).unwrap().to_str().unwrap().to_owned(), code.to_owned());
        }
    }
    sources
}

fn assert_none(problem: &str, violates: impl Fn(&str, &str) -> bool) {
    let files: Vec<_> =
        sources().into_iter().filter(|(path, code)| violates(path, code)).map(|(path, _)| path).collect();
    assert!(files.is_empty(), "{problem}: {files:#?}");
}

/// Returns the paths that follow `prefix` in `code`, with `{a, b}` groups expanded.
fn paths_after(prefix: &str, code: &str) -> Vec<String> {
    let path =
        |text: &str| text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').next().unwrap().to_owned();
    let is_import = |line: &&str| !line.trim_start().starts_with("//");
    let code: String = code.lines().filter(is_import).collect();
    let mut paths = Vec::new();
    for rest in code.split(prefix).skip(1) {
        let stem = path(rest);
        let group = rest[stem.len()..].strip_prefix('{').map_or("", |group| group.split(';').next().unwrap());
        paths.extend(group.split(',').map(|item| format!("{stem}{}", path(item.trim()))));
    }
    paths
}

/// Returns the imports between sibling modules that form cycles. A module's imports include those of its children.
fn cyclic_imports(sources: &BTreeMap<String, String>) -> BTreeSet<(String, String)> {
    let mut edges = BTreeSet::new();
    for (file, code) in sources {
        let Some((package, module)) = file.trim_end_matches(".rs").split_once("/src/") else { continue };
        let from: Vec<&str> = module.split('/').collect();
        for (prefix, base) in [("crate::", &from[..0]), ("super::", &from[..from.len() - 1])] {
            for path in paths_after(prefix, code) {
                let to: Vec<&str> = base.iter().copied().chain(path.split("::")).collect();
                if let Some(depth) = from.iter().zip(&to).position(|(a, b)| a != b) {
                    let sibling = |path: &[&str]| format!("{package}/{}", path[..=depth].join("/"));
                    edges.insert((sibling(&from), sibling(&to)));
                }
            }
        }
    }
    // Peel off edges that have no predecessor or no successor until only cycles remain.
    loop {
        let (importers, imports): (BTreeSet<_>, BTreeSet<_>) = edges.iter().cloned().unzip();
        let before = edges.len();
        edges.retain(|(from, to)| imports.contains(from) && importers.contains(to));
        if edges.len() == before {
            return edges;
        }
    }
}

#[test]
fn imports_have_no_cycles() {
    assert_eq!(cyclic_imports(&sources()), BTreeSet::new());
}

#[test]
fn cycle_check_finds_indirect_cycles() {
    let files = [
        ("x/src/m/a/child.rs", "use crate::m::{d, b};"),
        ("x/src/m/b.rs", "use super::c::Item;"),
        ("x/src/m/c.rs", "fn f() { crate::m::a::run() }"),
        ("x/src/m/d.rs", "// crate::m::a"),
    ];
    assert_eq!(cyclic_imports(&files.map(|(path, code)| (path.to_owned(), code.to_owned())).into()).len(), 3);
}

/// Returns the manifests of the crates in `dir`, which is relative to this package.
fn manifests_in(dir: &str) -> Vec<String> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(dir);
    let crates = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).chain([dir]);
    let manifests: Vec<_> = crates.filter_map(|dir| fs::read_to_string(dir.join("Cargo.toml")).ok()).collect();
    assert_ne!(manifests.len(), 0);
    manifests
}

#[test]
fn crates_depend_only_on_code_that_runs_where_they_do() {
    let name =
        |manifest: &String| manifest.parse::<toml::Table>().unwrap()["package"]["name"].as_str().unwrap().to_owned();
    for (dir, forbidden) in [
        ("peer", &["hub", "client", "dev"][..]),
        ("client", &["hub", "peer", "dev"]),
        ("common", &["hub", "peer", "client", "dev"]),
    ] {
        let forbidden: Vec<_> = forbidden.iter().flat_map(|dir| manifests_in(dir)).map(|it| name(&it)).collect();
        for manifest in manifests_in(dir) {
            let table: toml::Table = manifest.parse().unwrap();
            let used = table["dependencies"].as_table().unwrap().keys();
            let used: Vec<_> = used.filter(|dependency| forbidden.contains(dependency)).collect();
            assert!(used.is_empty(), "{} depends on {used:?}", name(&manifest));
        }
    }
}

#[test]
fn peer_traffic_goes_through_the_connection_module() {
    let users = [
        "server/peer/p2p/",
        "server/hub/supervisor/",
        "server/hub/pipeline/src/bridge",
        "server/common/net/src/peer_client",
    ];
    assert!(users.iter().all(|user| sources().keys().any(|path| path.starts_with(user))));
    assert_none("raw sockets bypass peer authentication", |path, code| {
        users.iter().any(|user| path.starts_with(user))
            && ["TcpStream", "dial::connect", "listener.accept()"].iter().any(|call| code.contains(call))
    });
}

#[test]
fn deciding_calls_nothing_that_acts() {
    let planner = "server/peer/deploy/src/deploy/sequence/planner";
    let facts = "server/peer/deploy/src/deploy/sequence/facts";
    assert!([planner, facts].iter().all(|module| sources().contains_key(&format!("{module}.rs"))));

    assert_none("the planner uses the rest of the sequence", |path, code| {
        path.starts_with(planner) && paths_after("sequence::", code).iter().any(|it| !it.starts_with("planner"))
    });
    assert_none("gathering facts changes something", |path, code| {
        let code = code.replace(".host.now_ms()", "");
        path.starts_with(facts) && ["&mut self", "async ", ".host."].iter().any(|sign| code.contains(sign))
    });
}

#[test]
fn serialised_types_are_in_wire() {
    // Besides the formats: the IDs inside them, and `--json` reports.
    let allowed = [
        "shared/src/wire",
        "shared/control/src/wire",
        "shared/src/ids",
        "shared/src/hybrid_clock",
        "shared/src/sim/",
        "server/dev/bench",
    ];
    assert_none("Serialize is derived outside shared::wire", |path, code| {
        path.contains("/src/")
            && !allowed.iter().any(|prefix| path.starts_with(prefix))
            && code.lines().any(|line| line.trim_start().starts_with("#[derive(") && line.contains("Serialize"))
    });
}

#[test]
fn every_file_has_a_module_comment() {
    assert_none("missing `//!` header", |_, code| !code.starts_with("//! "));
}
