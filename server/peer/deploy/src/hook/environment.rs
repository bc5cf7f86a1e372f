//! Keeps this installation's credentials from the commands that it runs, and so from the services that those start.

use std::env;
use std::ffi::{OsStr, OsString};
use std::sync::atomic::{AtomicBool, Ordering};

/// With `NOTIFY_SOCKET`, `systemctl` and daemons would report to systemd in this service's name.
const PRIVATE: [&str; 12] = [
    "GRAPEVINE_TOKEN",
    "GRAPEVINE_TOKEN_ID",
    "GRAPEVINE_PROXY",
    "GRAPEVINE_INVITATION",
    "GRAPEVINE_CLUSTER_ID",
    "GRAPEVINE_CLUSTER_INVITATION",
    "GRAPEVINE_CLUSTER_RECOVERY_KEY",
    "GRAPEVINE_AMQP_URL",
    "GRAPEVINE_NOTIFY",
    "GRAPEVINE_DATABASE_URL",
    "GRAPEVINE_BLOB_URL",
    "NOTIFY_SOCKET",
];
const POSTGRES: [&str; 4] = ["PGPASSWORD", "PGPASSFILE", "PGSSLKEY", "PGSSLCERT"];

static HAS_SHARED_STORAGE: AtomicBool = AtomicBool::new(false);

/// Declares that the variables for PostgreSQL and S3 are a server's. Otherwise they are meant for the commands.
pub fn withhold_storage_credentials() {
    HAS_SHARED_STORAGE.store(true, Ordering::Relaxed);
}

/// Returns the names of this process's variables that no command may inherit.
pub(super) fn withheld() -> impl Iterator<Item = OsString> {
    let has_shared_storage = HAS_SHARED_STORAGE.load(Ordering::Relaxed);
    env::vars_os().filter(move |(name, value)| is_withheld(name, value, has_shared_storage)).map(|(name, _)| name)
}

fn is_withheld(name: &OsStr, value: &OsStr, has_shared_storage: bool) -> bool {
    let name = name.to_str().unwrap_or_default();
    let is_for_storage = name.starts_with("AWS_") || POSTGRES.contains(&name);
    let has_password = name == "GRAPEVINE_URL" && value.as_encoded_bytes().contains(&b'@');
    PRIVATE.contains(&name) || has_password || (has_shared_storage && is_for_storage)
}
