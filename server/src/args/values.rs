//! Parsers for flag values.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use grapevine_base::text::unquote;
use grapevine_control::wire::releases::{self, MessageTooLong};
use grapevine_deploy::hook::executable;
use grapevine_net::dial::HostPort;
use grapevine_net::pki::open_invitations::{MAX_USES, UNLIMITED_USES};
use grapevine_pipeline::broker::amqp::split_urls;
use ipnet::IpNet;
use lapin::types::ShortString;
use lapin::uri::AMQPUri;
use shared::ids::{FileId, IdError, Version};
use shared::wire::status::MAX_NAME_BYTES;

/// The value of a `--wait` that has none.
pub(super) const DEFAULT_WAIT: &str = "5m";

pub(super) fn message(text: &str) -> Result<String, MessageTooLong> {
    releases::message(text).map(Option::unwrap_or_default)
}

/// Parses a CIDR network or a single IP address.
pub(super) fn net(text: &str) -> Result<IpNet, String> {
    let address = text.parse::<IpAddr>().map(IpNet::from);
    address
        .or_else(|_no_address| text.parse())
        .map_err(|_error| "expected an IP address or a network such as 10.0.0.0/8".to_owned())
}

/// Checks that a program, given as a path or a name in `PATH`, can start.
pub(super) fn program(text: &str) -> Result<PathBuf, String> {
    executable::check(Path::new(text)).map(|()| text.into()).map_err(|error| error.to_string())
}

/// Like [`program`], but accepts one in an empty or missing directory, whose file system may be mounted later.
pub(crate) fn patient_program(text: &str) -> Result<PathBuf, String> {
    let dir = Path::new(text).parent().filter(|dir| dir.is_absolute());
    let is_late = dir.is_some_and(|dir| dir.read_dir().map_or(true, |mut entries| entries.next().is_none()));
    if is_late { Ok(text.into()) } else { program(text) }
}

/// Parses one of `values` by its display name.
pub(super) fn one_of<T, const COUNT: usize>(values: [T; COUNT]) -> impl TypedValueParser<Value = T>
where
    T: ToString + FromStr<Err: Into<Box<dyn std::error::Error + Send + Sync>>> + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(values.map(|value| value.to_string())).try_map(|name| name.parse::<T>())
}

/// Parses a machine name, trimming surrounding whitespace.
pub(super) fn machine_name(text: &str) -> Result<String, String> {
    let name = text.trim();
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        return Err(format!("machine name must be 1 to {MAX_NAME_BYTES} bytes long, without control characters"));
    }
    Ok(name.to_owned())
}

/// Parses an invitation's number of uses.
pub(super) fn uses(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(count @ 1..=MAX_USES) => Ok(count),
        _ if text == "unlimited" => Ok(UNLIMITED_USES),
        _ => Err(format!("expected a number from 1 to {MAX_USES}, or unlimited")),
    }
}

/// Parses an `IP:PORT` address to advertise to other peers.
pub(super) fn dialable(text: &str) -> Result<SocketAddr, String> {
    text.parse::<HostPort>()?.addr().ok_or_else(|| "expected IP:PORT; host names cannot be advertised".to_owned())
}

/// Parses a version number. Also accepts `v7`, as versions are printed.
pub(super) fn version(text: &str) -> Result<Version, IdError> {
    let text = text.trim();
    text.strip_prefix(['v', 'V']).unwrap_or(text).parse()
}

/// Parses the `ID:VERSION` value of `--inject`.
pub(super) fn injection(text: &str) -> Result<(FileId, Version), String> {
    let (file, number) = text.rsplit_once(':').ok_or("expected ID:VERSION")?;
    let file = file.parse().map_err(|error| format!("{error}"))?;
    Ok((file, version(number).map_err(|error| format!("{error}"))?))
}

/// Validates a comma-separated list of AMQP URLs. The error omits them, because they may contain a password.
pub(super) fn amqp_url(text: &str) -> Result<String, String> {
    let urls = split_urls(text);
    if urls.iter().any(|url| url.parse::<AMQPUri>().is_err()) {
        return Err("expected amqp[s]://USER:PASSWORD@HOST:PORT/VHOST".to_owned());
    }
    Ok(urls.join(","))
}

pub(super) fn socket_address(text: &str) -> Result<SocketAddr, &'static str> {
    unquote(text).parse().map_err(|_syntax| "expected an IP address and a port, such as 127.0.0.1:9750")
}

pub(super) fn queue(text: &str) -> Result<String, String> {
    if text.is_empty() || ShortString::try_new(text).is_err() {
        return Err("queue name must be 1 to 255 bytes long".to_owned());
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_name_is_trimmed_and_bounded() {
        assert_eq!(machine_name(" web 1\n").unwrap(), "web 1");
        assert!(machine_name(&"x".repeat(MAX_NAME_BYTES)).is_ok());
        for invalid in ["", " ", "a\tb", "\u{1b}[2J", &"x".repeat(MAX_NAME_BYTES + 1)] {
            assert!(machine_name(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn only_the_keyword_makes_uses_unlimited() {
        assert_eq!(["1", "100", "unlimited"].map(uses), [Ok(1), Ok(100), Ok(UNLIMITED_USES)]);
        for invalid in ["", "0", "-1", "101", &UNLIMITED_USES.to_string()] {
            assert!(uses(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn program_must_exist() {
        assert_eq!(["sh", "/bin/sh"].map(program), ["sh", "/bin/sh"].map(|known| Ok(known.into())));
        assert!(program("Cargo.toml").unwrap_err().contains("./Cargo.toml"));
        assert!(program("sh -c true").unwrap_err().contains("script"));
        assert!(program("/bin/nobody's").is_err() && program("").is_err());
    }

    #[test]
    fn injected_id_may_contain_colons() {
        assert_eq!(injection("a:b:1"), Ok(("a:b".parse().unwrap(), Version(1))));
        assert_eq!(injection("a:v7"), injection("a:7"));
        assert!(injection("track_a").is_err());
        assert!(injection("track_a:0").is_err());
    }

    #[test]
    fn amqp_url_error_omits_password() {
        for url in ["amqp:secret", "http://me:secret@host/", "amqp://me:secret@host:port/", "secret"] {
            let reason = amqp_url(url).unwrap_err();
            assert!(!reason.contains("secret"), "{reason}");
        }
        assert!(amqp_url("amqp://me:secret@host/%2f").is_ok());
    }
}
