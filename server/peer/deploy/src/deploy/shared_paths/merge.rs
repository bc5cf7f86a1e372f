//! Shares a live directory of which only parts were shared before, as when `storage/uploads` becomes `storage`.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use grapevine_tree::remove::remove_tree;
use grapevine_tree::writable::with_writable;

use crate::deploy::shared_paths::Linker;
use crate::deploy::shared_paths::entries::{exchange, temporary};

impl Linker<'_> {
    /// Replaces each entry with a link, and then the directory itself, so that the service never misses a file.
    pub(super) fn merge(&self, parent: &File, path: &Path) -> io::Result<()> {
        let inside = self.release.join(path);
        self.claim(&self.store_path()?.join(path))?;
        self.merge_children(&inside, path)?;
        let name = path.file_name().unwrap_or_default();
        with_writable(parent, || exchange(parent, name, &temporary(&inside), &self.target(path)))?;
        self.finish_merge(parent, path)
    }

    /// Saves what the service has added to the directory during its merge, and deletes the links in it.
    pub(super) fn finish_merge(&self, parent: &File, path: &Path) -> io::Result<()> {
        let former = temporary(&self.release.join(path));
        let Ok(found) = former.symlink_metadata() else { return Ok(()) };
        if found.is_dir() {
            self.merge_children(&former, path)?;
        }
        with_writable(parent, || remove_tree(&former))
    }

    /// `dir` has the content of `path`.
    fn merge_children(&self, dir: &Path, path: &Path) -> io::Result<()> {
        let parent = File::open(dir)?;
        let store = self.store_path()?;
        let children = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
        // A journal must not move without its database.
        children.iter().try_for_each(|child| self.refuse_open_database(&child.path()))?;
        for child in children {
            let inside = child.path();
            let path = path.join(child.file_name());
            let stored = store.join(&path);
            let target = self.target(&path);
            if fs::read_link(&inside).is_ok_and(|found| found == target) {
                continue;
            }
            self.remove_unfinished(&path, &stored)?;
            let found = child.metadata()?;
            match stored.symlink_metadata() {
                Err(_) => self.move_out(&parent, &inside, &stored, &target)?,
                Ok(_) if found.is_dir() && stored.is_dir() => self.merge_children(&inside, &path)?,
                // Placeholders such as `.keep`.
                Ok(other) if [&found, &other].iter().all(|it| it.is_file() && it.len() == 0) => {}
                // The running service keeps the file that it has been using.
                Ok(_) => {
                    self.set_aside(&inside, &stored)?;
                    self.move_out(&parent, &inside, &stored, &target)?;
                }
            }
        }
        Ok(())
    }
}
