//! Parses a PostgreSQL URL, adding the TLS parameters that `tokio-postgres` lacks.

use std::net::IpAddr;
use std::path::PathBuf;

use grapevine_base::error_chain::root_cause;
use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

const FORM: &str = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE, with special characters percent-encoded";

/// Returns the settings and the file in `sslrootcert`. TLS always verifies the host name, and is the default unless every
/// host is local. Errors do not quote the URL.
pub(super) fn parse(url: &str) -> Result<(Config, Option<PathBuf>), String> {
    let (scheme, rest) = url.split_once("://").ok_or(FORM)?;
    let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
    // Otherwise, part of a password would be taken for a host, a database or a parameter, which errors may name.
    let is_ambiguous =
        rest.matches('@').count() > 1 || rest.split_once('@').is_some_and(|(user, _)| user.contains(['/', '?']));
    if is_ambiguous || !["postgres", "postgresql"].contains(&scheme.to_ascii_lowercase().as_str()) {
        return Err(FORM.to_owned());
    }
    let (mut mode, mut ca_file, mut others) = (None, None, Vec::new());
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        match parameter.split_once('=') {
            Some(("sslmode", "disable")) => mode = Some(SslMode::Disable),
            Some(("sslmode", "require" | "verify-ca" | "verify-full")) => mode = Some(SslMode::Require),
            Some(("sslmode", _)) => return Err("sslmode must be verify-full or disable".to_owned()),
            Some(("sslrootcert", path)) => {
                ca_file = (path != "system").then(|| PathBuf::from(&*percent_decode_str(path).decode_utf8_lossy()));
                mode = mode.or(Some(SslMode::Require));
            }
            _ => others.push(parameter),
        }
    }
    let query = if others.is_empty() { String::new() } else { format!("?{}", others.join("&")) };
    let mut config: Config = format!("postgres://{address}{query}").parse().map_err(|error| root_cause(&error))?;
    if config.get_hosts().is_empty() {
        return Err(FORM.to_owned());
    }
    let is_local = config.get_hosts().iter().all(is_local) && config.get_hostaddrs().iter().all(IpAddr::is_loopback);
    config.ssl_mode(mode.unwrap_or(if is_local { SslMode::Disable } else { SslMode::Require }));
    Ok((config, ca_file))
}

fn is_local(host: &Host) -> bool {
    match host {
        Host::Tcp(name) => name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()),
        Host::Unix(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_the_default_for_remote_hosts() {
        for (url, uses_tls) in [
            ("postgres://db.example/g", true),
            ("postgres://127.0.0.1,db.example/g?target_session_attrs=read-write", true),
            ("postgres://localhost/g?hostaddr=192.0.2.1", true),
            ("postgres://db.example/g?sslmode=disable", false),
            ("PostgreSQL://me@[::1]:5433/g", false),
            ("postgres:///g?host=/run/postgresql", false),
            ("postgres://localhost/g?sslmode=verify-full", true),
            ("postgres://localhost/g?sslrootcert=ca.pem", true),
        ] {
            assert_eq!(parse(url).unwrap().0.get_ssl_mode() == SslMode::Require, uses_tls, "{url}");
        }
        assert_eq!(parse("postgres://h/g?sslrootcert=a%20b.pem").unwrap().1, Some("a b.pem".into()));
    }

    #[test]
    fn errors_omit_the_password() {
        for url in [
            "secret",
            "mysql://me:secret@host/g",
            "postgres://me:secret@host:port/g",
            "postgres://me:a@secret@host/g",
            "postgres://me:1/secret@host/g",
            "postgres://me:1?secret=@host/g",
            "postgres://me:secret@host/g?sslmode=prefer",
            "postgres://me:secret@host/g?colour=red",
            "postgres://me:secret@/g",
        ] {
            assert!(!parse(url).unwrap_err().contains("secret"), "{url}");
        }
    }
}
