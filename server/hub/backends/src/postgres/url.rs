//! Parses a PostgreSQL URL, adding the parameters of libpq that `tokio-postgres` lacks.

use std::iter;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use grapevine_base::error_chain::root_cause;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host, SslMode, TargetSessionAttrs};

use crate::postgres::passfile;

const FORM: &str = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE, with special characters percent-encoded";
/// The parameters that `tokio-postgres` interprets and libpq would take from the environment, each with its variable.
const VARIABLES: [(&str, &str); 7] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("dbname", "PGDATABASE"),
    ("options", "PGOPTIONS"),
    ("channel_binding", "PGCHANNELBINDING"),
];
const DEFAULT_PORT: u16 = 5432;
/// Default timeout for connecting to one of a host's addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Settings {
    /// One entry for each host in the URL.
    pub(super) servers: Vec<Config>,
    pub(super) tls: Option<Tls>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Tls {
    /// `None` for the system's CAs.
    pub(super) ca_file: Option<PathBuf>,
    pub(super) verifies_name: bool,
    /// The client's certificate and key.
    pub(super) identity: Option<[PathBuf; 2]>,
}

/// The parameters of a URL, by who interprets them.
#[derive(Debug, Default)]
struct Parameters {
    sslmode: Option<String>,
    sslrootcert: Option<String>,
    sslcert: Option<String>,
    sslkey: Option<String>,
    passfile: Option<String>,
    addresses: Vec<String>,
    others: Vec<String>,
}

/// TLS is the default unless every host is local. `variable` reads the environment. Errors do not quote the URL.
pub(super) fn parse(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Settings, String> {
    let (scheme, rest) = url.split_once("://").ok_or(FORM)?;
    let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
    // Otherwise, part of a password would be taken for a host, a database or a parameter, which errors may name.
    let is_ambiguous =
        rest.matches('@').count() > 1 || rest.split_once('@').is_some_and(|(user, _)| user.contains(['/', '?']));
    if is_ambiguous || !["postgres", "postgresql"].contains(&scheme.to_ascii_lowercase().as_str()) {
        return Err(FORM.to_owned());
    }
    let (user, location) = address.split_at(address.find('@').map_or(0, |at| at + 1));
    let (hosts, database) = location.split_at(location.find('/').unwrap_or(location.len()));
    let has_port = hosts.rsplit(']').next().is_some_and(|end| end.contains(':'));
    let in_address = [
        ("host", !hosts.is_empty() && !hosts.starts_with(':')),
        ("port", has_port || hosts.contains(',')),
        ("user", !user.is_empty() && !user.starts_with([':', '@'])),
        ("dbname", database.len() > 1),
    ];
    let parameters = Parameters::parse(&with_defaults(query, &in_address, &variable)?)?;

    let authority = config(hosts, &[])?;
    let addresses = config("", &parameters.addresses)?;
    // As in libpq, a parameter replaces that part of the authority.
    let hosts = if addresses.get_hosts().is_empty() { authority.get_hosts() } else { addresses.get_hosts() };
    let ports = if addresses.get_ports().is_empty() { authority.get_ports() } else { addresses.get_ports() };
    let ips = addresses.get_hostaddrs();
    // Without a name, the certificate and the password file have to match the address.
    let numeric: Vec<_> = ips.iter().map(|ip| Host::Tcp(ip.to_string())).collect();
    let is_unnamed = hosts.iter().all(|host| matches!(host, Host::Tcp(name) if name.is_empty()));
    let hosts = if is_unnamed { numeric.as_slice() } else { hosts };

    let mut common = config(&format!("{user}{database}"), &parameters.others)?;
    if let Some(password) = variable("PGPASSWORD").filter(|_| common.get_password().is_none()) {
        common.password(password);
    }
    if common.get_connect_timeout().is_none() {
        common.connect_timeout(CONNECT_TIMEOUT);
    }
    if common.get_application_name().is_none() {
        common.application_name("grapevine");
    }
    let password_file = parameters.passfile.clone().or_else(|| variable("PGPASSFILE"));

    let is_local = hosts.iter().all(is_local) && ips.iter().all(IpAddr::is_loopback);
    // PostgreSQL has no TLS on Unix sockets, and libpq ignores the mode there.
    let uses_tcp = !ips.is_empty() || hosts.iter().any(|host| matches!(host, Host::Tcp(_)));
    let tls = if uses_tcp { parameters.tls(is_local, &variable)? } else { None };
    if tls.is_none() && common.get_channel_binding() == ChannelBinding::Require {
        return Err("channel_binding or PGCHANNELBINDING requires TLS; set sslmode=verify-full".to_owned());
    }
    common.ssl_mode(if tls.is_some() { SslMode::Require } else { SslMode::Disable });
    common.target_session_attrs(TargetSessionAttrs::ReadWrite);

    let mut servers = servers(&common, hosts, ips, ports)?;
    if let Some(path) = password_file
        && common.get_password().is_none()
    {
        passfile::apply(&path, variable("USER").as_deref(), &mut servers);
    }
    Ok(Settings { servers, tls })
}

/// Adds the parameters to `query` that libpq would take from the environment. `in_address` says which the rest of the URL
/// has.
fn with_defaults(
    query: &str,
    in_address: &[(&str, bool)],
    variable: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let is_given = |key: &str| {
        in_address.contains(&(key, true)) || query.split('&').any(|parameter| parameter.split('=').next() == Some(key))
    };
    if variable("PGSERVICE").is_some() && !in_address.iter().all(|(key, _)| is_given(key)) {
        return Err("PGSERVICE is not supported; unset it, or give the user, host, port and database".to_owned());
    }
    let default =
        |(key, name): (&str, &str)| Some(format!("&{key}={}", utf8_percent_encode(&variable(name)?, NON_ALPHANUMERIC)));
    Ok(iter::once(query.to_owned())
        .chain(VARIABLES.into_iter().filter(|(key, _)| !is_given(key)).filter_map(default))
        .collect())
}

impl Parameters {
    fn parse(query: &str) -> Result<Self, String> {
        let decode = |text| Some(percent_decode_str(text).decode_utf8_lossy().into_owned());
        let mut parsed = Self::default();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=') {
                Some(("sslmode", mode)) => parsed.sslmode = decode(mode),
                Some(("sslrootcert", path)) => parsed.sslrootcert = decode(path),
                Some(("sslcert", path)) => parsed.sslcert = decode(path),
                Some(("sslkey", path)) => parsed.sslkey = decode(path),
                Some(("passfile", path)) => parsed.passfile = decode(path),
                Some(("target_session_attrs", "any" | "primary" | "read-write")) => {}
                Some(("target_session_attrs", _)) => {
                    return Err("target_session_attrs must select the primary".to_owned());
                }
                Some((key @ ("host" | "hostaddr" | "port"), list)) => {
                    let list = list.replace("%2C", ",").replace("%2c", ",");
                    parsed.addresses.extend(list.split(',').map(|item| format!("{key}={item}")));
                }
                _ => parsed.others.push(parameter.to_owned()),
            }
        }
        Ok(parsed)
    }

    fn tls(self, is_local: bool, variable: impl Fn(&str) -> Option<String>) -> Result<Option<Tls>, String> {
        // The default satisfies the modes that leave the choice to the client.
        let inherited = variable("PGSSLMODE").filter(|mode| !["allow", "prefer"].contains(&mode.as_str()));
        let mode = self.sslmode.or(inherited);
        match mode.as_deref() {
            None if is_local && self.sslrootcert.is_none() && self.sslcert.is_none() => return Ok(None),
            Some("disable") => return Ok(None),
            None | Some("require" | "verify-ca" | "verify-full") => {}
            Some(_) => return Err("sslmode or PGSSLMODE must be verify-full, verify-ca, require or disable".to_owned()),
        }
        let ca_file = self.sslrootcert.or_else(|| variable("PGSSLROOTCERT")).filter(|path| path != "system");
        let certificate = self.sslcert.or_else(|| variable("PGSSLCERT"));
        let key = self.sslkey.or_else(|| variable("PGSSLKEY"));
        if certificate.is_some() != key.is_some() {
            return Err("a client certificate needs both sslcert and sslkey".to_owned());
        }
        Ok(Some(Tls {
            // Anyone can get a certificate from one of the system's CAs.
            verifies_name: mode.as_deref() != Some("verify-ca") || ca_file.is_none(),
            ca_file: ca_file.map(PathBuf::from),
            identity: certificate.zip(key).map(|(certificate, key)| [certificate.into(), key.into()]),
        }))
    }
}

fn config(address: &str, parameters: &[String]) -> Result<Config, String> {
    let query = if parameters.is_empty() { String::new() } else { format!("?{}", parameters.join("&")) };
    format!("postgres://{address}{query}").parse().map_err(|error| root_cause(&error))
}

/// Combines the `common` settings with each of the `hosts`.
fn servers(common: &Config, hosts: &[Host], ips: &[IpAddr], ports: &[u16]) -> Result<Vec<Config>, String> {
    let count = hosts.len();
    if count == 0 {
        return Err(FORM.to_owned());
    }
    if ![0, 1, count].contains(&ports.len()) || ![0, count].contains(&ips.len()) {
        return Err("the numbers of hosts, host addresses and ports do not match".to_owned());
    }
    let server = |(index, host): (usize, &Host)| {
        let mut config = common.clone();
        match host {
            Host::Tcp(name) => config.host(name),
            Host::Unix(path) => config.host_path(path),
        };
        if let Some(ip) = ips.get(index) {
            config.hostaddr(*ip);
        }
        config.port(ports.get(index).or(ports.first()).copied().unwrap_or(DEFAULT_PORT));
        config
    };
    Ok(hosts.iter().enumerate().map(server).collect())
}

/// Returns `HOST:PORT` of one of [`Settings::servers`].
pub(super) fn address(server: &Config) -> String {
    let port = server.get_ports().first().unwrap_or(&DEFAULT_PORT);
    match server.get_hosts().first() {
        Some(Host::Tcp(name)) => format!("{name}:{port}"),
        Some(Host::Unix(path)) => format!("{}:{port}", path.display()),
        None => String::new(),
    }
}

fn is_local(host: &Host) -> bool {
    match host {
        Host::Tcp(name) => name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()),
        Host::Unix(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn parse(url: &str) -> Result<Settings, String> {
        super::parse(url, |_name| None)
    }

    #[test]
    fn hosts_are_listed_as_in_libpq() {
        for (url, expected) in [
            ("postgres://me:pw@a:1,b/g?target_session_attrs=primary", ["a:1", "b:5432"]),
            ("postgres://me:pw@/g?host=a,b&port=1,2", ["a:1", "b:2"]),
            ("postgres://me:pw@/g?host=a%2Cb&port=1", ["a:1", "b:1"]),
            ("postgres://me:pw@a,b:2/g?port=1", ["a:1", "b:1"]),
            ("postgres://me:pw@c:1/g?host=a,b", ["a:1", "b:1"]),
        ] {
            let servers = parse(url).unwrap().servers;
            assert_eq!(servers.iter().map(address).collect::<Vec<_>>(), expected);
            assert!(servers.iter().all(|server| (server.get_user(), server.get_dbname()) == (Some("me"), Some("g"))));
        }
        for invalid in ["postgres:///g?host=a,b&port=1,2,3", "postgres://a/g?target_session_attrs=standby"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn variables_supply_what_the_url_omits() {
        let variables = [("PGHOST", "/run/my pg"), ("PGPORT", "6543"), ("PGUSER", "a&b"), ("PGDATABASE", "other")];
        let variable = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, it)| (*it).to_owned());
        for (url, expected) in [
            ("postgres://", "a&b@/run/my pg:6543/other"),
            ("postgres://:pw@db/", "a&b@db:6543/other"),
            ("postgres://me@[::1]/g", "me@::1:6543/g"),
            ("postgres://me@[::1]:1/g", "me@::1:1/g"),
            ("postgres://me@:1/g", "me@/run/my pg:1/g"),
            ("postgres://me@a,b/g", "me@a:5432/g"),
            ("postgres://?host=db&port=1&user=me&dbname=g", "me@db:1/g"),
        ] {
            let server = super::parse(url, variable).unwrap().servers.remove(0);
            let found = format!("{}@{}/{}", server.get_user().unwrap(), address(&server), server.get_dbname().unwrap());
            assert_eq!(found, expected, "{url}");
        }
        let service = |name: &str| (name == "PGSERVICE").then(|| "shop".to_owned());
        assert!(super::parse("postgres://me@db/g", service).unwrap_err().contains("PGSERVICE"));
        assert!(super::parse("postgres://me@db:1/g", service).is_ok());
    }

    #[test]
    fn only_verify_ca_with_its_own_ca_omits_the_name_check() {
        for (query, verifies_name) in [
            ("sslmode=verify-ca&sslrootcert=ca.pem", false),
            ("sslmode=verify-ca&sslrootcert=system", true),
            ("sslmode=verify-ca", true),
            ("sslmode=require&sslrootcert=ca.pem", true),
        ] {
            let tls = parse(&format!("postgres://db.example/g?{query}")).unwrap().tls.unwrap();
            assert_eq!(tls.verifies_name, verifies_name, "{query}");
        }
        let variable = |name: &str| name.starts_with("PGSSL").then(|| name.to_owned());
        let tls = super::parse("postgres://db.example/g?sslmode=verify-ca&sslkey=key", variable);
        let identity = Some(["PGSSLCERT".into(), "key".into()]);
        assert_eq!(
            tls.unwrap().tls,
            Some(Tls { ca_file: Some("PGSSLROOTCERT".into()), verifies_name: false, identity })
        );
    }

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
            assert_eq!(parse(url).unwrap().tls.is_some(), uses_tls, "{url}");
        }
        assert_eq!(parse("postgres://h/g?sslrootcert=a%20b.pem").unwrap().tls.unwrap().ca_file, Some("a b.pem".into()));
    }

    #[test]
    fn pgsslmode_applies_unless_the_url_has_a_mode() {
        for (url, mode, uses_tls) in [
            ("postgres://localhost/g", "verify-full", Some(true)),
            ("postgres://localhost/g?sslmode=disable", "verify-full", Some(false)),
            ("postgres:///g?host=/run/postgresql", "verify-full", Some(false)),
            ("postgres://db.example/g", "disable", Some(false)),
            ("postgres://db.example/g", "prefer", Some(true)),
            ("postgres://localhost/g", "verify_full", None),
        ] {
            let settings = super::parse(url, |name| (name == "PGSSLMODE").then(|| mode.to_owned()));
            assert_eq!(settings.ok().map(|settings| settings.tls.is_some()), uses_tls, "{url} with {mode}");
        }
    }

    fn parse_with(url: &str, variable: &str, value: &str) -> Result<Settings, String> {
        super::parse(url, |name| (name == variable).then(|| value.to_owned()))
    }

    #[test]
    fn host_address_needs_no_host() {
        for (url, ip, expected, uses_tls) in [
            ("postgres:///g", "127.0.0.1", "127.0.0.1:5432", false),
            ("postgres://me@:1/g", "192.0.2.1", "192.0.2.1:1", true),
            ("postgres:///g?hostaddr=::1,192.0.2.1", "127.0.0.1", "::1:5432", true),
            ("postgres://db/g", "192.0.2.1", "db:5432", true),
        ] {
            let settings = parse_with(url, "PGHOSTADDR", ip).unwrap();
            assert_eq!(address(&settings.servers[0]), expected);
            assert_eq!(settings.tls.is_some(), uses_tls, "{url}");
        }
    }

    #[test]
    fn channel_binding_is_honoured_or_refused() {
        for (url, value, expected) in [
            ("postgres://db/g", "require", Some(ChannelBinding::Require)),
            ("postgres://db/g?channel_binding=disable", "require", Some(ChannelBinding::Disable)),
            ("postgres://db/g", "required", None),
            ("postgres://localhost/g", "require", None),
        ] {
            let settings = parse_with(url, "PGCHANNELBINDING", value).ok();
            assert_eq!(settings.map(|it| it.servers[0].get_channel_binding()), expected, "{url} with {value}");
        }
    }

    #[test]
    fn private_password_file_supplies_the_password_of_each_host() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = [
            "#a:*:*:*:comment",
            "a:*:*:*",
            r"\*:*:*:*:star",
            r"a:5432:g:me:x\:y\\",
            r"\:\:1:*:me:*:six",
            "localhost:*:*:*:local",
            "*:*:*:me:any",
        ];
        fs::write(&file, lines.join("\r\n")).unwrap();
        let passwords = |url: &str| {
            let servers = parse_with(url, "PGPASSFILE", file.path().to_str().unwrap()).unwrap().servers;
            let found: Vec<_> = servers.iter().map(|it| it.get_password().unwrap_or_default()).collect();
            String::from_utf8(found.join(&b' ')).unwrap()
        };

        for (url, expected) in [
            ("postgres://me@a,a:1,b/g", r"x:y\ any any"),
            ("postgres://me@[::1]", "six"),
            ("postgres:///g?host=/run/postgresql", "local"),
            ("postgres://me:own@a/g", "own"),
            ("postgres://you@a/g", ""),
            ("postgres://me@a/g?passfile=absent", ""),
        ] {
            assert_eq!(passwords(url), expected, "{url}");
        }
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        assert_eq!(passwords("postgres://me@a/g"), "");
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
