//! The checks that the command line and the dashboard make before they publish.

use shared::wire::directory::MEDIA_TYPE;
use shared::wire::labels::Labels;
use shared::wire::rest::FileOut;

use crate::wire::machine::MachineOut;

/// Returns a warning if the readers `now` exclude machines that could read the name `before`.
pub fn former_readers_warning(before: &Labels, now: &Labels) -> Option<String> {
    (!before.has_all(now)).then(|| {
        format!(
            "the readers were {before}. Machines that lack {now} delete their stored and exported copies, but keep their \
             deployed releases, and have seen the content: rotate the secret"
        )
    })
}

/// Returns a warning if none of `machines` can read a name with these `readers`.
pub fn no_readers_warning(machines: &[MachineOut], readers: &Labels) -> Option<String> {
    let has_reader = machines.iter().any(|machine| machine.labels.has_all(readers));
    (!has_reader).then(|| format!("no machine has the labels {readers}"))
}

/// Returns the old and the new kind if they differ. A deployment would swap its symlink to the other kind, which a
/// service rarely survives.
pub fn kind_change(latest: &FileOut, is_directory: bool) -> Option<(&'static str, &'static str)> {
    match (latest.content_type == MEDIA_TYPE, is_directory) {
        (true, false) => Some(("directory", "file")),
        (false, true) => Some(("file", "directory")),
        (true, true) | (false, false) => None,
    }
}

pub fn has_stray_spaces(name: &str) -> bool {
    name.split('/').any(|segment| segment != segment.trim())
}
