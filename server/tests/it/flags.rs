//! Checks on every command-line flag. Flags are discovered through clap, so new ones are covered automatically.

use std::ffi::OsString;
use std::io::Write;
use std::net::TcpListener;
use std::process::Command;

use clap::builder::PossibleValue;
use clap::{Arg, ArgAction, CommandFactory};
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::grapevine;
use server::args::Cli;
use server::config::{self, ConfigError};
use tempfile::NamedTempFile;

mod value_formats;

/// Non-default values for flags whose sample cannot be derived from the default.
const SAMPLES: &[(&str, &str)] = &[
    ("address", "127.0.0.1:9"),
    ("advertise", "127.0.0.1:9"),
    ("allowed-host", "other.example"),
    ("allowed-origin", "https://other.example"),
    ("amqp-url", "amqp://me:secret@other.example:5673/%2f"),
    ("backup", "authority.backup"),
    ("base-path", "/other"),
    ("blob-retention", "2h"),
    ("blob-url", "s3://other/prefix"),
    ("ca-file", "other.pem"),
    ("cluster", "other"),
    ("config", "other.toml"),
    ("config-from", "ops/fleet"),
    ("content", "*.conf"),
    ("label", "role=db"),
    ("labels", "role=db"),
    ("operation", "op-1"),
    ("readers", "role=db"),
    ("scope", "web/*"),
    ("data-dir", "elsewhere"),
    ("database-url", "postgres://me:secret@other.example/other"),
    ("deploy", "ci/web=/srv/web"),
    ("description", "laptop"),
    ("dest", "copy"),
    ("dir", "saved"),
    ("disk-quota", "9"),
    ("download-limit", "9"),
    ("exclude", "*.log"),
    ("exclude-from", "ignored.txt"),
    ("expires", "2h"),
    ("export", "exported"),
    ("file", "plan.txt"),
    ("from", "3"),
    ("host", "127.0.0.2"),
    ("id", "0123456789ab"),
    ("if-version", "7"),
    ("inject", "track_a:1"),
    ("invitation", "gv1.DjEyNy4wLjAuMTo5MTAxBGhvbWXJrhVjA9lg22eVSaTMwA6Qc5IAoYPr90ew3VL-sbliF_BeDVr6snMjJevQdVTeSHY"),
    ("keep-free", "9"),
    ("machine", "ab12"),
    ("machine-expiry", "2h"),
    ("machine-name", "web-1"),
    ("message", "why"),
    ("min", "95%"),
    ("name", "other"),
    ("on-held", "/bin/true"),
    ("ops-listen", "127.0.0.1:9"),
    ("path", "site"),
    ("pattern", "ci/*"),
    ("peer", "127.0.0.1:9"),
    ("peer-host", "127.0.0.2"),
    ("port", "9009"),
    ("prefix", "web/"),
    ("procs", "3"),
    ("proxy", "http://proxy.example:3128"),
    ("queue", "other"),
    ("receipts", "receipts.json"),
    ("recovery-key", "gvk1.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"),
    ("report-to", "127.0.0.1:9"),
    ("scenario", "chaos"),
    ("scrub-interval", "2h"),
    ("scrub-limit", "9"),
    ("seed", "7"),
    ("service", r#"{ name = "web", deploy = [{ name = "ci/web", path = "/srv/web" }] }"#),
    ("since", "2026-11-28T06:00:00Z"),
    ("size", "9"),
    ("soak", "2m"),
    ("source", "staging"),
    ("stages", "pause"),
    ("state", "3"),
    ("target", "prod"),
    ("max-parallel", "2"),
    ("max-failures", "2"),
    ("upload-limit", "9"),
    ("url", "http://other.example"),
    ("tls-cert", "cert.pem"),
    ("tls-key", "key.pem"),
    ("to", "7"),
    ("token", "gvt_0_0"),
    ("trusted-proxy", "10.0.0.0/8"),
    ("ui-listen", "127.0.0.1:9"),
    ("user", "alice"),
    ("user-header", "remote-user"),
    ("version", "7"),
    ("wait", "2m"),
    ("with", "key=key.pem"),
    ("zone", "eu-1"),
    ("downloads", "dist"),
    ("notify", "https://chat.example/hooks/secret"),
    ("one-zone-at-a-time", "true"),
];
/// Flags that require another flag.
const COMPANIONS: &[(&str, [&str; 2])] = &[
    ("version", ["plan.txt", "--json"]),
    ("content", ["--data-dir", "elsewhere"]),
    ("new-identity", ["--data-dir", "elsewhere"]),
    ("invitation", ["--data-dir", "elsewhere"]),
    ("deploy", ["--data-dir", "elsewhere"]),
    ("service", ["--data-dir", "elsewhere"]),
    ("config-from", ["--data-dir", "elsewhere"]),
    ("once", ["--data-dir", "elsewhere"]),
    ("min", ["--wait", "2m"]),
    ("export", ["--data-dir", "elsewhere"]),
    ("on-held", ["--data-dir", "elsewhere"]),
    ("tls-cert", ["--tls-key", "key.pem"]),
    ("tls-key", ["--tls-cert", "cert.pem"]),
    ("user-header", ["--trusted-proxy", "10.0.0.0/8"]),
    ("no-bridge", ["--amqp-url", "amqp://other.example"]),
    ("database-url", ["--blob-url", "s3://other"]),
    ("blob-url", ["--database-url", "postgres://other.example"]),
];
/// A configuration file cannot include another one.
const NOT_IN_A_FILE: &str = "config";
/// A version that a job has left in the environment must not choose what a later rollback undoes.
const WITHOUT_VARIABLE: &str = "rollback --from";
const RESTRICTIONS: [&str; 12] = [
    "push --readers",
    "push --exclude",
    "push --exclude-from",
    "push --if-version",
    "push --dry-run",
    "promote --if-version",
    "promote --dry-run",
    "token create --scope",
    "token create --read-only",
    "token create --expires",
    "user add --role",
    "user change --role",
];
const YES: [&str; 6] = ["1", "true", "yes", "on", "TRUE", "On"];
const NO: [&str; 5] = ["0", "false", "no", "off", "No"];

/// One flag of one command.
struct Flag {
    /// The subcommand path.
    command: Vec<String>,
    /// Other arguments that the command requires.
    others: Vec<String>,
    /// Variables for the required positional arguments after this one, which could not be given without it.
    later: Vec<(String, String)>,
    arg: Arg,
    global: bool,
}

impl Flag {
    fn name(&self) -> &str {
        self.arg.get_long().unwrap_or(self.arg.get_id().as_str())
    }

    fn full_name(&self) -> String {
        format!("{} --{}", self.command.join(" "), self.name())
    }

    fn variable(&self) -> &str {
        self.arg.get_env().unwrap_or_default().to_str().unwrap()
    }

    fn is_switch(&self) -> bool {
        matches!(self.arg.get_action(), ArgAction::SetTrue)
    }

    /// A value other than the default.
    fn sample(&self) -> String {
        let default = self.arg.get_default_values().first().map(|value| value.to_str().unwrap());
        let others = self.arg.get_possible_values();
        let other = others.iter().map(PossibleValue::get_name).rfind(|value| Some(*value) != default);
        let more = || Some((default?.parse::<u64>().ok()? + 1).to_string());
        let known = || SAMPLES.iter().find(|(name, _)| *name == self.name()).map(|(_, value)| (*value).to_owned());
        if self.is_switch() {
            return "true".to_owned();
        }
        let sample = other.map(str::to_owned).or_else(more).or_else(known);
        sample.unwrap_or_else(|| panic!("{}: give it a value in SAMPLES", self.full_name()))
    }

    /// Returns the arguments that set this flag to `value`.
    fn to_args(&self, value: &str) -> Vec<String> {
        match self.arg.get_long() {
            Some(name) if self.is_switch() => vec![format!("--{name}")],
            Some(name) => vec![format!("--{name}={value}")],
            None => vec![value.to_owned()],
        }
    }

    fn read(&self, args: &[String], variable: Option<&str>) -> Result<String, ConfigError> {
        let all = ["grapevine".to_owned()].into_iter().chain(self.command.clone()).chain(self.others.clone());
        let all = all.chain(args.iter().cloned()).map(OsString::from);
        let later = |name: &str| self.later.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str());
        let value =
            |name: &str| variable.filter(|_| name == self.variable()).or_else(|| later(name)).map(OsString::from);
        let Cli { log_format, command, .. } = config::load(all, value)?.cli;
        Ok(format!("{log_format:?} {command:?}"))
    }

    fn read_with_file(&self, value: &str) -> Result<String, ConfigError> {
        let mut file = NamedTempFile::new().unwrap();
        let table = if self.global { String::new() } else { format!("[{}]\n", self.command.join(".")) };
        writeln!(file, "{table}{} = {value:?}", self.name()).unwrap();
        self.read(&["--config".to_owned(), file.path().to_str().unwrap().to_owned()], None)
    }
}

/// Lists the flags of all visible commands. Global flags appear once.
fn flags() -> Vec<Flag> {
    let mut flags = Vec::new();
    let root = Cli::command();
    for arg in root.get_arguments().filter(|arg| arg.is_global_set()) {
        flags.push(Flag {
            command: vec!["watch".to_owned()],
            others: vec![],
            later: vec![],
            arg: arg.clone(),
            global: true,
        });
    }
    collect(&root, &[], &mut flags);
    flags
}

fn collect(command: &clap::Command, args: &[String], flags: &mut Vec<Flag>) {
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        let args: Vec<String> = args.iter().cloned().chain([subcommand.get_name().to_owned()]).collect();
        let own = || {
            subcommand.get_arguments().cloned().map(|arg| Flag {
                command: args.clone(),
                others: vec![],
                later: vec![],
                arg,
                global: false,
            })
        };
        let required: Vec<Flag> = own().filter(|flag| flag.arg.is_required_set()).collect();
        flags.extend(own().filter(|flag| flag.full_name() != WITHOUT_VARIABLE).map(|mut flag| {
            let after = required.iter().skip_while(|other| other.name() != flag.name()).skip(1);
            let after = after.filter(|other| flag.arg.is_positional() && other.arg.is_positional());
            flag.later = after.map(|other| (other.variable().to_owned(), other.sample())).collect();
            let is_later = |other: &Flag| flag.later.iter().any(|(variable, _)| variable == other.variable());
            let needed = required.iter().filter(|other| other.name() != flag.name() && !is_later(other));
            flag.others = needed.flat_map(|other| other.to_args(&other.sample())).collect();
            let companions = match flag.full_name().as_str() {
                "diff --to" => &["3"][..],
                "promote --version" | "status --service" | "restart --service" => &[],
                _ => COMPANIONS.iter().find(|(name, _)| *name == flag.name()).map_or(&[][..], |(_, args)| args),
            };
            flag.others.extend(companions.iter().map(|arg| (*arg).to_owned()));
            flag
        }));
        collect(subcommand, &args, flags);
    }
}

#[test]
fn address_that_has_yet_to_appear_is_not_bad_input() {
    let (status, _, output) = grapevine(&["peer", "--host", "192.0.2.1", "--port", "0", "--allow-unauthenticated"]);
    assert!(status == 1 && output.contains("failed to listen on 192.0.2.1"), "{output}");
}

#[test]
fn peer_rejects_a_server_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("grapevine.db"), "").unwrap();
    let args = ["peer", "--port", "0", "--data-dir", dir.path().to_str().unwrap()];
    let (status, _, output) = grapevine(&args);
    assert!(status == 2 && output.contains("is a server's data directory"), "{output}");
}

#[test]
fn every_flag_has_help_and_a_matching_variable() {
    let flags = flags();
    assert!(flags.len() > 50, "too few flags found");
    for flag in flags {
        let name = flag.full_name();
        assert!(flag.arg.get_help().is_some_and(|help| !help.to_string().trim().is_empty()), "{name} has no help");
        let spelled = flag.name().to_uppercase().replace('-', "_");
        let names = [format!("GRAPEVINE_{spelled}"), format!("GRAPEVINE_{}_{spelled}", flag.command[0].to_uppercase())];
        assert!(names.iter().any(|name| name == flag.variable()), "{name} has the variable {:?}", flag.variable());
    }
}

#[test]
fn mistyped_notify_does_not_print_its_url() {
    let url = "https://chat.example/hooks/s3cr3t";
    for values in [&[url, url][..], &[&format!("{url},{url}")], &[&url.replace("https", "htps")]] {
        let error = usage_error(&[&["serve", "--notify"], values].concat());
        assert!(!error.contains("s3cr3t"), "{error}");
    }
}

/// Runs `grapevine` and returns its one-line error. Asserts that it exits with status 2 and creates no files.
fn usage_error(args: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
    let done = command.args(args).env_clear().current_dir(dir.path()).output().unwrap();
    let output = String::from_utf8(done.stderr).unwrap();
    assert_eq!(done.status.code(), Some(2), "{args:?}: {output}");
    assert_eq!((output.lines().count(), done.stdout.len()), (1, 0), "{args:?}: {output}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{args:?} created files");
    output
}

#[test]
fn port_in_use_fails_before_startup() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let port = address.port().to_string();
    for args in [["serve", "--port", &port], ["peer", "--port", &port]] {
        let output = usage_error(&args);
        assert!(output.contains(&format!("failed to listen on {address}")), "{output}");
        assert!(output.contains("use --port to choose another port"), "{output}");
    }
}

#[test]
fn watch_without_server_fails_with_one_line() {
    let [port] = free_ports();
    let url = format!("http://127.0.0.1:{port}");
    let (status, _, output) = grapevine(&["watch", &url]);
    assert_eq!(status, 1, "{output}");
    assert!(output.contains("Connection refused") && output.lines().count() == 1, "{output}");
}

#[test]
fn global_options_come_last_in_help() {
    for command in [&["serve"][..], &["watch"], &["bench", "gossip"]] {
        let help = Command::new(env!("CARGO_BIN_EXE_grapevine")).args(command).arg("--help").output().unwrap();
        let help = String::from_utf8(help.stdout).unwrap();
        let (_, last) = help.split_once("Global options:").unwrap();
        assert!(last.contains("--config") && last.contains("--log-format"), "{help}");
        let flags: Vec<&str> = last.lines().filter(|line| line.trim_start().starts_with("--")).collect();
        assert_eq!(flags.len(), 2, "{flags:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn every_flag_can_be_set_by_variable_and_file() {
        for flag in flags().iter().filter(|flag| flag.name() != NOT_IN_A_FILE) {
            let (name, sample) = (flag.full_name(), flag.sample());
            let given =
                flag.read(&flag.to_args(&sample), None).unwrap_or_else(|error| panic!("{name} {sample}: {error}"));
            let unset = flag.read(&[], None).ok();
            assert_ne!(Some(&given), unset.as_ref(), "{name} has no effect");
            let by_variable = flag.read(&[], Some(&sample)).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(by_variable, given, "{name} by its variable");
            let by_file = flag.read_with_file(&sample).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(by_file, given, "{name} in the file");
            let when_empty = unset.filter(|_| !RESTRICTIONS.contains(&name.as_str()));
            assert_eq!(
                flag.read(&[], Some("")).ok(),
                when_empty,
                "{name}: an empty variable must count as unset, unless it restricts"
            );
        }
    }

    #[test]
    fn switches_accept_common_boolean_spellings() {
        for flag in flags().iter().filter(|flag| flag.is_switch()) {
            let name = flag.full_name();
            let (on, off) = (flag.read(&flag.to_args(""), None).unwrap(), flag.read(&[], None).unwrap());
            for yes in YES {
                assert_eq!(flag.read(&[], Some(yes)).unwrap(), on, "{name}: {yes}");
                assert_eq!(flag.read_with_file(yes).unwrap(), on, "{name}: {yes}");
            }
            for no in NO {
                assert_eq!(flag.read(&[], Some(no)).unwrap(), off, "{name}: {no}");
                assert_eq!(flag.read_with_file(no).unwrap(), off, "{name}: {no}");
            }
            let refusal = flag.read(&[], Some("maybe")).unwrap_err().to_string();
            assert!(refusal.contains(flag.variable()), "{name}: {refusal}");
        }
    }

    #[test]
    fn numeric_flags_reject_invalid_values() {
        for flag in flags().iter().filter(|flag| flag.sample().parse::<u64>().is_ok()) {
            for wrong in ["-1", "many", "", "99999999999999999999999999"] {
                let refusal = flag.read(&flag.to_args(wrong), None).unwrap_err().to_string();
                let name = if flag.arg.is_positional() { flag.name().to_uppercase() } else { flag.name().to_owned() };
                assert!(!refusal.contains('\n') && refusal.contains(&name), "{}: {refusal}", flag.full_name());
            }
        }
    }

    #[test]
    fn invalid_flags_fail_with_one_line_before_startup() {
        let long = "x".repeat(256);
        let cluster = &long[..65];
        for (args, named) in [
            ("serve --peers 60", "--max-peers 32"),
            ("serve --peers 4097 --max-peers 4097", "4096"),
            ("serve --amqp-url http://me:secret@broker", "--amqp-url"),
            ("serve --amqp-url amqp://me:secret@a/one --amqp-url amqp://b/two", "same virtual host"),
            ("serve --database-url postgres://me:secret@127.0.0.1:9/g", "requires --blob-url"),
            ("serve --blob-url s3://bucket", "requires --database-url"),
            ("serve --database-url mysql://me:secret@127.0.0.1:9/g --blob-url s3://bucket", "invalid --database-url"),
            ("serve --database-url postgres://127.0.0.1:9/g --blob-url s3://me:secret@bucket", "invalid --blob-url"),
            ("serve --database-url postgres://127.0.0.1:80000/g --blob-url s3://bucket", "invalid --database-url"),
            ("serve --amqp-url amqp://127.0.0.1:80000", "--amqp-url"),
            ("migrate", "--database-url"),
            ("serve --no-bridge", "--amqp-url"),
            ("serve --port 9003", "--peer-port"),
            ("serve --peer-port 65533", "would need port 65537"),
            ("serve --max-upload-bytes 0", "--max-upload-bytes"),
            ("serve --disk-reserve-bytes 18446744073709551615", "--disk-reserve-bytes"),
            (&format!("serve --cluster {cluster}"), "at most 64"),
            (&format!("peer --port 9001 --cluster {cluster}"), "at most 64"),
            (&format!("bridge --peer 127.0.0.1:9 --cluster {cluster}"), "at most 64"),
            (&format!("bridge --peer 127.0.0.1:9 --queue {long}"), "255"),
            ("bridge --peer 127.0.0.1:9 --amqp-url amqp:", "--amqp-url"),
            ("bridge", "--peer"),
            ("peer", "--port"),
            ("peer --port 9001 --new-identity", "--data-dir"),
            ("peer --port 65536", "65535"),
            ("peer --port 9001 --host 0.0.0.0", "--allow-unauthenticated"),
            ("peer --port 9001 --ui-listen 0.0.0.0:8001", "--allow-unauthenticated"),
            ("peer --port 9001 --inject track_a:0", "--inject"),
            ("concurrency --permits 9", "1..=8"),
            ("concurrency --race-ms 2001", "1..=2000"),
            ("simulate --scenario other", "one-sender"),
            ("simulate --runs 0", "--runs"),
            ("bench gossip --rest 90000", "--rest"),
            ("bench gossip --kill 100", "1..=99"),
            ("bench gossip --phases idle,other", "possible values"),
            ("watch ftp://other.example", "ftp://other.example"),
            ("watch 127.0.0.1:9 --url 127.0.0.1:9", "not both"),
            ("status --version 2", "FILE"),
            ("status app.conf --version 0", "--version"),
            ("status app.conf --wait soon", "--wait"),
            ("status ", "FILE"),
            ("machines forget", "NAME"),
            ("machines forget ", "NAME"),
            ("serve --prot 1", "--port"),
            ("server", "serve"),
            ("serve --config nowhere.toml", "nowhere.toml"),
        ] {
            let output = usage_error(&args.split(' ').collect::<Vec<_>>());
            assert!(output.starts_with("grapevine: error: "), "{args}: {output}");
            assert!(output.contains(named) && !output.contains("secret"), "{args}: {output}");
        }
    }
}
