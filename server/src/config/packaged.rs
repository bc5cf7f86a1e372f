//! The paths of a packaged installation, which administrative commands use by default.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use grapevine_base::hint::quote;

use super::ConfigError;
use crate::args::cluster;

pub(crate) const CONFIG_FILE: &str = "/etc/grapevine/grapevine.toml";
const DATA_DIR: &str = "/var/lib/grapevine";
/// Commands that work in a service's data directory. Services never read the file by default, so that it cannot affect
/// other processes on the machine.
const ADMINISTRATIVE_COMMANDS: [&str; 7] = ["backup", "cluster", "fsck", "migrate", "restore", "token", "user"];

/// Returns the packaged configuration file if `command` should read it.
///
/// # Errors
/// Fails if only the file's permissions prevent that, unless the user has a data directory of their own. Otherwise a
/// command without `sudo` would enrol or change the wrong directory.
pub(super) fn file_for(command: &str) -> Result<Option<&'static Path>, ConfigError> {
    match ADMINISTRATIVE_COMMANDS.contains(&command).then(|| File::open(CONFIG_FILE)) {
        Some(Ok(_)) => Ok(Some(Path::new(CONFIG_FILE))),
        Some(Err(error)) if error.kind() == ErrorKind::PermissionDenied && !Path::new(cluster::DATA_DIR).exists() => {
            Err(ConfigError::Flags(format!(
                "{CONFIG_FILE} is not readable; run this command with sudo to administer the service, or pass \
                 --data-dir for another directory"
            )))
        }
        Some(Err(_)) | None => Ok(None),
    }
}

/// Formats an administrative command for the data directory `dir`, as a hint for the operator.
pub(crate) fn command_line(args: &str, dir: &Path) -> String {
    if is_service_dir(dir) {
        format!("sudo grapevine {args}")
    } else {
        format!("grapevine {args} --data-dir {}", quote(&dir.to_string_lossy()))
    }
}

/// Returns whether `dir` is the data directory of the packaged services.
pub(crate) fn is_service_dir(dir: &Path) -> bool {
    dir == Path::new(DATA_DIR) && Path::new(CONFIG_FILE).exists()
}
