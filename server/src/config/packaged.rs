//! The paths of a packaged installation, which administrative commands use by default.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

pub const CONFIG_FILE: &str = "/etc/grapevine/grapevine.toml";
const DATA_DIR: &str = "/var/lib/grapevine";
/// Commands that work in a service's data directory. Services never read the file by default, so that it cannot affect
/// other processes on the machine.
const ADMINISTRATIVE_COMMANDS: [&str; 6] = ["backup", "cluster", "fsck", "restore", "token", "user"];

/// Returns the packaged configuration file if `command` should read it. Adds a note if only its permissions prevent that.
pub(super) fn file_for(command: &str, notes: &mut Vec<String>) -> Option<&'static Path> {
    match ADMINISTRATIVE_COMMANDS.contains(&command).then(|| File::open(CONFIG_FILE))? {
        Ok(_) => return Some(Path::new(CONFIG_FILE)),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => notes.push(format!(
            "{CONFIG_FILE} is not readable, so this command uses ./grapevine-data; use sudo to administer the service"
        )),
        Err(_) => {}
    }
    None
}

/// Returns whether `dir` is the data directory of the packaged services.
pub fn is_service_dir(dir: &Path) -> bool {
    dir == Path::new(DATA_DIR) && Path::new(CONFIG_FILE).exists()
}
