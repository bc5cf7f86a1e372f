//! Reads libpq's password file, whose lines are `HOST:PORT:DATABASE:USER:PASSWORD`.

use std::os::unix::fs::PermissionsExt as _;
use std::{fs, io};

use tokio_postgres::Config;
use tokio_postgres::config::Host;
use tracing::warn;

const MAX_BYTES: u64 = 1 << 20;
/// A socket in libpq's default directory, which depends on the distribution, counts as `localhost`.
const SOCKET_DIRECTORIES: [&str; 3] = ["/run/postgresql", "/var/run/postgresql", "/tmp"];

/// Gives each server the password of its first matching line. Like libpq, it continues without an unusable file, because
/// the database may need no password. `login` is the user of a URL that names none.
pub(super) fn apply(path: &str, login: Option<&str>, servers: &mut [Config]) {
    let text = read(path).unwrap_or_else(|error| {
        warn!("[Store] ignoring the password file {path}: {error}");
        String::new()
    });
    for server in servers {
        if let Some(password) = text.lines().find_map(|line| password_for(server, login, line)) {
            server.password(password);
        }
    }
}

fn read(path: &str) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > MAX_BYTES {
        return Err(io::Error::other("it is not a regular file of at most 1 MiB"));
    }
    if metadata.permissions().mode() & 0o077 != 0 {
        return Err(io::Error::other("other users have access to it; set its mode to 0600"));
    }
    fs::read_to_string(path)
}

fn password_for(server: &Config, login: Option<&str>, line: &str) -> Option<String> {
    let host = match server.get_hosts().first()? {
        Host::Tcp(name) => name.as_str(),
        Host::Unix(path) => path.to_str()?,
    };
    let is_default_socket = SOCKET_DIRECTORIES.contains(&host);
    let host = if is_default_socket && line.starts_with("localhost:") { "localhost" } else { host };
    let port = server.get_ports().first()?.to_string();
    let user = server.get_user().or(login).unwrap_or_default();

    let mut rest = line;
    for wanted in [host, port.as_str(), server.get_dbname().unwrap_or(user), user] {
        let (field, after) = first_field(rest);
        if field != wanted && !rest.starts_with("*:") {
            return None;
        }
        rest = after?;
    }
    Some(first_field(rest).0)
}

/// Returns the first field without its escapes, and the text after its colon.
fn first_field(text: &str) -> (String, Option<&str>) {
    let mut field = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => return (field, Some(characters.as_str())),
            '\\' => field.push(characters.next().unwrap_or('\\')),
            _ => field.push(character),
        }
    }
    (field, None)
}
