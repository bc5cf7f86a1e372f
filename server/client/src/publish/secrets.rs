//! Finds the secrets in a source. All functions block.

use std::collections::HashSet;
use std::num::NonZero;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{panic, thread};

use grapevine_control::secrets::{Reason, Secret, has_private_key, has_secret_name, is_searched};
use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use shared::content::tree_index::{Listed, Stamp};
use shared::wire::directory::{Entry, Kind};

use crate::publish::cache::Cache;

/// Fewer files are not worth another thread.
const FILES_PER_THREAD: usize = 256;
/// Shorter names, such as `.env` and `.venv`, often differ by one letter on purpose.
const MIN_MISSPELT_BYTES: usize = 6;

/// Returns the secret that a single file is, if any. `path` is `None` for a stream.
pub(super) fn in_file(source: &Source, path: Option<&Path>, name: &str) -> Result<Option<Secret>, TreeError> {
    let has_key = !with_keys(source, &source.listed()?, None)?.is_empty();
    let real = source.contents().root();
    let mut paths = path.into_iter().chain([real, Path::new(name)]).chain(real.parent());
    let is_owner_only = |path: &Path| path.metadata().is_ok_and(|found| found.mode() & 0o044 == 0);

    let reason = if has_key {
        Reason::PrivateKey
    } else if paths.any(is_named_as_secret) {
        Reason::Name
    } else if path.is_some_and(is_owner_only) {
        Reason::OwnerOnly
    } else {
        return Ok(None);
    };
    let path = path.map_or_else(|| "the input".to_owned(), |path| path.display().to_string());
    Ok(Some(Secret { path, reason }))
}

/// Returns the secrets among the `entries` of a directory, in their order.
pub(super) fn in_directory(
    source: &Source,
    entries: &[Listed],
    cache: Option<&Cache>,
) -> Result<Vec<Secret>, TreeError> {
    let keys = with_keys(source, entries, cache)?;
    let root = source.contents().root();
    let has_secret_target = |path: &str| {
        let location = root.join(path);
        location.is_symlink() && location.canonicalize().is_ok_and(|target| is_named_as_secret(&target))
    };
    let is_named = |path: &str| match path {
        "" => is_named_as_secret(root),
        _ => has_secret_name(path) || (source.follows_links() && has_secret_target(path)),
    };

    let secret = |Listed { entry, offset, .. }: &Listed| {
        let path = String::from_utf8_lossy(&entry.path);
        // A symlink holds only a path.
        let has_content = entry.kind == Kind::Directory || entry.size_bytes() > 0;
        let reason = if keys.contains(offset) {
            Reason::PrivateKey
        } else if has_content && is_named(&path) {
            Reason::Name
        } else if source.is_ignored_by_git(&entry.path) {
            Reason::IgnoredByGit
        } else if source.unmatched_exclusions().iter().any(|pattern| nearly_excludes(pattern, entry)) {
            Reason::NearlyExcluded
        } else {
            return None;
        };
        Some(Secret { path: path.into_owned(), reason })
    };
    Ok(entries.iter().filter_map(secret).collect())
}

/// The directories above a source are no part of it, so none of them counts as a package.
fn is_named_as_secret(location: &Path) -> bool {
    location.file_name().is_some_and(|name| has_secret_name(&name.to_string_lossy()))
}

/// Returns whether `pattern` would match `entry` but for its case, or one wrong, missing or swapped letter.
fn nearly_excludes(pattern: &str, entry: &Entry) -> bool {
    let pattern = match pattern.strip_suffix('/') {
        Some(_) if entry.kind != Kind::Directory => return false,
        directory => directory.unwrap_or(pattern),
    };
    let subject = if pattern.contains('/') { &entry.path } else { entry.name() };
    let pattern = pattern.trim_start_matches("./").trim_start_matches('/');

    let allowed = usize::from(pattern.len() >= MIN_MISSPELT_BYTES);
    pattern.len().abs_diff(subject.len()) <= allowed
        && strsim::osa_distance(&pattern.to_lowercase(), &String::from_utf8_lossy(subject).to_lowercase()) <= allowed
}

/// Returns the offsets of the files that have a private key. Skips those in which the `cache` has seen none.
fn with_keys(source: &Source, entries: &[Listed], cache: Option<&Cache>) -> Result<HashSet<u64>, TreeError> {
    let is_searched = |it: &&Listed| is_searched(&String::from_utf8_lossy(&it.entry.path), it.entry.size_bytes());
    let files: Vec<_> = entries.iter().filter(is_searched).collect();
    let keyless = cache.map_or_default(Cache::load_keyless);
    let is_unknown = |file: &&Listed| file.stamp.is_none_or(|stamp| !keyless.contains(&stamp));
    let unknown: Vec<_> = files.iter().copied().filter(is_unknown).collect();

    let keys = match search(source, &unknown) {
        Err(TreeError::Changed(_)) => source.compare_by_content().and_then(|()| search(source, &unknown))?,
        searched => searched?,
    };

    if let Some(cache) = cache
        && unknown.len() > keys.len()
    {
        let keyless = files.iter().filter(|file| !keys.contains(&file.offset));
        cache.save_keyless(&keyless.filter_map(|file| file.stamp).collect::<Vec<Stamp>>());
    }
    Ok(keys)
}

fn search(source: &Source, files: &[&Listed]) -> Result<HashSet<u64>, TreeError> {
    let search_part = |part: &[&Listed]| {
        let mut reader = source.contents().reader();
        let mut buffer = Vec::new();
        let mut keys = Vec::new();
        for Listed { entry, offset, .. } in part {
            buffer.resize(usize::try_from(entry.size_bytes()).unwrap_or_default(), 0);
            reader.read_exact_at(&mut buffer, *offset)?;
            keys.extend(has_private_key(&buffer).then_some(*offset));
        }
        Ok::<_, TreeError>(keys)
    };

    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let parts = files.chunks(files.len().div_ceil(threads).max(FILES_PER_THREAD));
    thread::scope(|scope| {
        let running: Vec<_> = parts.map(|part| scope.spawn(|| search_part(part))).collect();
        let mut keys = HashSet::new();
        for thread in running {
            keys.extend(thread.join().unwrap_or_else(|cause| panic::resume_unwind(cause))?);
        }
        Ok(keys)
    })
}
