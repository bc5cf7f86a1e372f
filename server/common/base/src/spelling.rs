//! Spells the names of artifacts so that the reader of a command's output can type them.
//!
//! A name without an owner means an artifact of the user who runs the command. Any other artifact is `OWNER/NAME`.

use parking_lot::Mutex;

/// `None` in a server, and in a command that has met no artifact yet.
static READER: Mutex<Option<Reader>> = Mutex::new(None);

#[derive(Debug)]
enum Reader {
    User(String),
    /// Every name has its owner.
    Anyone,
}

/// Returns untrusted text. Until the reader is known, a command has met only the reader's own artifacts.
pub fn spelled(owner: &str, name: &str) -> String {
    let is_unknown = READER.lock().is_none();
    if is_unknown || is_reader(owner) { name.to_owned() } else { format!("{owner}/{name}") }
}

pub fn is_reader(user: &str) -> bool {
    matches!(&*READER.lock(), Some(Reader::User(reader)) if reader == user)
}

/// Names the reader, unless that is known already. A command on a server without accounts may have none.
pub fn assume_reader(user: Option<&str>) {
    READER.lock().get_or_insert_with(|| user.map_or(Reader::Anyone, |user| Reader::User(user.to_owned())));
}

/// Gives the reader's own artifacts their owner too, from now on.
pub fn spell_in_full() {
    *READER.lock() = Some(Reader::Anyone);
}
