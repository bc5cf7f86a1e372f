//! Moves the entries that were not published out of an unpacked tree. Follows no symlinks, because a service may own it.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, openat, renameat};
use rustix::io::Errno;
use shared::content::tree_index::{Listing, Stamp};

use crate::remove::names_in;
use crate::unpack::stamp::digest;
use crate::writable::with_writable;

struct Sweep<'a> {
    /// The digests of the paths that stay.
    kept: HashSet<Stamp>,
    ignored: Vec<&'a Path>,
    destination: Option<&'a Path>,
}

/// Moves each entry of `tree` that `listing` lacks, apart from the paths under `ignored`, to the same path below
/// `destination`, which must not exist yet. Without a destination, such an entry is an error.
pub fn set_aside(
    listing: &Listing,
    tree: &Path,
    ignored: &[impl AsRef<Path>],
    destination: Option<&Path>,
) -> io::Result<()> {
    let ignored: Vec<&Path> = ignored.iter().map(AsRef::as_ref).collect();
    let published = listing.entries().map(|listed| digest(&listed.entry.path));
    let kept = published.chain(ignored.iter().copied().flat_map(Path::ancestors).map(key)).collect();
    Sweep { kept, ignored, destination }.visit(&File::open(tree)?, Path::new(""))
}

impl Sweep<'_> {
    fn visit(&self, dir: &File, path: &Path) -> io::Result<()> {
        let mut added = Vec::new();
        for name in names_in::<Vec<OsString>>(dir)? {
            let child = path.join(&name);
            if !self.kept.contains(&key(&child)) {
                added.push(name);
            } else if !self.ignored.contains(&child.as_path()) {
                let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                match openat(dir, name.as_os_str(), flags, Mode::empty()) {
                    Ok(inner) => self.visit(&File::from(inner), &child)?,
                    Err(Errno::NOTDIR | Errno::LOOP) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        if added.is_empty() {
            return Ok(());
        }

        let destination = self.destination.ok_or(io::ErrorKind::ResourceBusy)?.join(path);
        DirBuilder::new().recursive(true).mode(0o700).create(&destination)?;
        with_writable(dir, || {
            for name in &added {
                renameat(dir, name.as_os_str(), CWD, destination.join(name))?;
            }
            Ok(())
        })
    }
}

fn key(path: &Path) -> Stamp {
    digest(path.as_os_str().as_bytes())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn shared_paths_and_the_targets_of_symlinks_stay() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for dir in ["tree/var/uploads/a", "tree/var/cache/b", "outside/c"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        symlink(at("outside"), at("tree/link")).unwrap();
        let shared = ["var/uploads", "link/logs"];
        let listing = Listing::default();
        set_aside(&listing, &at("tree"), &shared, None).unwrap_err();

        let aside = at("aside");
        set_aside(&listing, &at("tree"), &shared, Some(&aside)).unwrap();
        assert!(!at("tree/var/cache").exists());
        for path in ["tree/var/uploads/a", "aside/var/cache/b", "tree/link/c"] {
            assert!(at(path).exists(), "{path}");
        }
    }
}
