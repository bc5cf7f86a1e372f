//! Tests of precedence and error messages across flags, variables and the file.

use std::io::Write;

use super::*;

fn read_with(file: &str, flags: &[&str], variables: &[(&str, &str)]) -> Result<Invocation, ConfigError> {
    let mut config = tempfile::NamedTempFile::new().unwrap();
    config.write_all(file.as_bytes()).unwrap();
    let path = config.path().to_str().unwrap().to_owned();
    let args = ["grapevine", "serve", "--config", &path].into_iter().chain(flags.iter().copied());
    let variable = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
    load(args.map(OsString::from), variable)
}

fn port(file: &str, flags: &[&str], variables: &[(&str, &str)]) -> u16 {
    let args::Command::Serve(serve) = read_with(file, flags, variables).unwrap().cli.command else {
        panic!("expected the serve command")
    };
    serve.port
}

fn error_message(file: &str, flags: &[&str], variables: &[(&str, &str)]) -> String {
    read_with(file, flags, variables).unwrap_err().to_string()
}

#[test]
fn precedence_is_flag_env_file_default() {
    let (file, variable) = ("[serve]\nport = 8100", ("GRAPEVINE_PORT", "8200"));
    assert_eq!(port("", &[], &[]), 8000);
    assert_eq!(port(file, &[], &[]), 8100);
    assert_eq!(port(file, &[], &[variable]), 8200);
    assert_eq!(port(file, &["--port", "8300"], &[variable]), 8300);
}

#[test]
fn typed_way_of_waiting_overrides_the_opposite_from_the_environment() {
    for (line, variable, is_detached) in [
        ("push a --wait 1m", ("GRAPEVINE_DETACH", "true"), false),
        ("restart a --min 1", ("GRAPEVINE_DETACH", "true"), false),
        ("machines drain a", ("GRAPEVINE_DETACH", "true"), true),
        ("machines drain a --detach", ("GRAPEVINE_WAIT", "1m"), true),
        ("rollback a --detach", ("GRAPEVINE_MIN", "1"), true),
    ] {
        let args = ["grapevine"].into_iter().chain(line.split(' ')).map(OsString::from);
        let mut command = load(args, |name| (name == variable.0).then(|| variable.1.into())).unwrap().cli.command;
        assert_eq!(command.waiting().unwrap().0.detach, is_detached, "{line}");
    }
}

#[test]
fn way_is_an_alias_of_trace() {
    for (command, table) in [("trace", "trace"), ("trace", "way"), ("way", "trace"), ("way", "way")] {
        let mut config = tempfile::NamedTempFile::new().unwrap();
        writeln!(config, "[{table}]\nuser = 'alice'").unwrap();
        let args = ["grapevine", command, "--config", config.path().to_str().unwrap()];
        let variable = |name: &str| (name == "GRAPEVINE_FILE").then(|| OsString::from("plan.txt"));
        let settings = load(args.map(OsString::from), variable).unwrap();
        let args::Command::Trace(flags) = settings.cli.command else { panic!("expected the trace command") };
        assert_eq!(flags.file, "plan.txt");
        assert_eq!(flags.user.unwrap().as_str(), "alice");
    }
}

#[test]
fn file_key_keeps_positional_arguments_in_order() {
    let mut config = tempfile::NamedTempFile::new().unwrap();
    writeln!(config, "[trace]\nfile = 'plan.txt'").unwrap();
    for (positional, file, authority) in [
        (&[][..], "plan.txt", "127.0.0.1:8000"),
        (&["other.txt"][..], "other.txt", "127.0.0.1:8000"),
        (&["other.txt", "http://127.0.0.1:8100"][..], "other.txt", "127.0.0.1:8100"),
    ] {
        let args = ["grapevine", "trace", "--config", config.path().to_str().unwrap()];
        let settings = load(args.iter().chain(positional).map(OsString::from), |_: &str| None).unwrap();
        let args::Command::Trace(flags) = settings.cli.command else { panic!("expected the trace command") };
        assert_eq!((flags.file.as_str(), flags.url.authority.as_str()), (file, authority));
    }
}

#[test]
fn url_on_the_command_line_overrides_variable_and_file() {
    let mut config = tempfile::NamedTempFile::new().unwrap();
    writeln!(config, "[watch]\nurl = 'file'\n[machines]\nurl = 'file'").unwrap();
    for (line, variable, expected) in [
        ("watch", "", "file"),
        ("watch", "variable", "variable"),
        ("watch given", "variable", "given"),
        ("watch --url given", "variable", "given"),
        ("machines forget a", "", "file"),
        ("machines --url given forget a", "variable", "given"),
        ("machines forget a --url given", "variable", "given"),
    ] {
        let line = format!("grapevine {line} --config {}", config.path().display());
        let variable = |name: &str| (name == "GRAPEVINE_URL").then(|| variable.into());
        let url = match load(line.split(' ').map(OsString::from), variable).unwrap().cli.command {
            args::Command::Watch(flags) => flags.url,
            args::Command::Machines(flags) => flags.server.url,
            other => panic!("unexpected command {other:?}"),
        };
        assert_eq!(url.authority, expected, "{line}");
    }
}

#[test]
fn unknown_key_is_rejected() {
    for (file, key, hint) in [
        ("[serve]\nprot = 1", "serve.prot", "; did you mean \"port\"?"),
        ("[peer]\ndisc_quota = 1", "peer.disc_quota", "; did you mean \"disk-quota\"?"),
        ("[server]\nport = 1", "server", "; did you mean \"serve\"?"),
        ("[[serve]]\nport = 1", "serve", "; write it as the table [serve]"),
        ("port = 1", "port", "; it belongs under [serve] or [peer]"),
        ("[serve]\nlog-format = 'json'", "serve.log-format", "; move it before the first table"),
        ("[bench.gossips]\nnodes = 2", "bench.gossips", "; did you mean \"gossip\"?"),
        ("config = 'other'", "config", "; write it as the table [config]"),
    ] {
        let message = error_message(file, &[], &[]);
        assert!(message.ends_with(&format!("has an unknown key {key:?}{hint}")), "{message}");
    }
}

#[test]
fn wrong_types_and_repeated_keys_are_rejected() {
    for (line, reason) in [
        ("export = false", "not a switch"),
        ("content = ['*.conf', true]", "not a switch"),
        ("export = 0", "not a number"),
        ("export = ['a', 'b']", "not a list"),
        ("export = { path = 'a' }", "not a table"),
        ("content = []", "empty list"),
        ("content = ['none', '*.conf']", "cannot be combined"),
        ("disk-quota = 1\ndisk_quota = 2", "set twice"),
        ("port = 1\nport = 2", "line 3"),
    ] {
        let message = error_message(&format!("[serve]\n{line}"), &[], &[]);
        assert!(message.contains(reason), "{message}");
    }
    assert_eq!(port("[serve]\nport = ['81']\ndata-dir = 1\n[peer]\nexport = false", &[], &[]), 81);
}

#[test]
fn explicit_keep_versions_differs_from_the_default() {
    let given = |file, flags: &[&str], value| {
        let settings = read_with(file, flags, &[("GRAPEVINE_KEEP_VERSIONS", value)]).unwrap();
        matches!(settings.cli.command, args::Command::Serve(serve) if serve.keep_versions_given)
    };
    assert!(!given("", &[], ""));
    assert!(given("", &["--keep-versions=10"], "") && given("", &[], "10"));
    assert!(given("[serve]\nkeep_versions = 10", &[], ""));
}

#[test]
fn toml_syntax_error_reports_line_number() {
    let message = error_message("[serve]\nport = 1\nport = = 2\n", &[], &[]);
    assert!(message.contains("line 3: ") && !message.contains('\n'), "{message}");
}

#[test]
fn errors_name_the_line() {
    let deploy = "[[peer.deploy]]\nname = 'ci/a'\npath = '/a'\n\n[[peer.deploy]]\nname = 'ci/b'\n";
    for (text, line) in [
        ("\u{feff}# A comment\r\n[serve]\r\nport = 70000\r\n".to_owned(), 3),
        ("[serve]\n\nprot = 1".to_owned(), 3),
        ("\n[server]\nport = 1".to_owned(), 2),
        ("[serve]\nexport = false".to_owned(), 2),
        ("\ndata_dir = '$STATE/a'".to_owned(), 2),
        ("[way]\nuser = ''".to_owned(), 2),
        ("[peer]\npeer = [\n'a:1',\n'a',\n'a:2',\n]".to_owned(), 4),
        (deploy.to_owned(), 5),
        (format!("{deploy}Path = '/srv/$APP'"), 7),
        (format!("{deploy}path = '/b'\ntimeout = 0"), 8),
        (format!("{deploy}path = '/b'\nrelaod = ['true']"), 8),
    ] {
        let mut config = tempfile::NamedTempFile::new().unwrap();
        config.write_all(text.as_bytes()).unwrap();
        let message = check_tables(config.path(), |_| None).map(drop).unwrap_err().to_string();
        assert!(message.contains(&format!("{} at line {line}", config.path().display())), "{text}: {message}");
        assert!(!message.contains("--deploy"), "{message}");
    }
}

#[test]
fn stray_spaces_and_home_are_corrected() {
    let mut config = tempfile::NamedTempFile::new().unwrap();
    let deploy = "name = 'ci/site '\npath = ' $HOME/absent-live '\nmode = ' 0644'\nreload = ['echo', ' a ']";
    writeln!(config, "[peer]\nport = ' 1'\ndata-dir = ' /absent '\n[[peer.deploy]]\n{deploy}").unwrap();
    let args = ["grapevine", "peer", "--config", config.path().to_str().unwrap()];
    let args::Command::Peer(peer) = load(args.map(OsString::from), |_| None).unwrap().cli.command else {
        panic!("expected the peer command")
    };
    assert_eq!((peer.port, peer.data_dir), (1, Some("/absent".into())));
    assert_eq!(peer.deploy[0].artifacts[0].name.to_string(), "ci/site");
    assert_eq!(peer.deploy[0].artifacts[0].path, std::env::home_dir().unwrap().join("absent-live"));
    assert_eq!(peer.deploy[0].reload.as_ref().unwrap().args, [" a "]);
}

#[test]
fn invalid_value_error_names_its_source() {
    let message = "invalid value '70000' for '--port <PORT>': 70000 is not in 0..=65535";
    assert_eq!(error_message("", &["--port", "70000"], &[]), message);
    assert_eq!(error_message("", &[], &[("GRAPEVINE_PORT", "70000")]), format!("{message} (from GRAPEVINE_PORT)"));
    let from_file = error_message("[serve]\nport = 70000", &[], &[]);
    assert!(from_file.starts_with(&format!("{message} (from /")), "{from_file}");
    assert_eq!(
        error_message("", &["--prot", "1"], &[]),
        "unexpected argument '--prot' found; tip: a similar argument exists: '--port'"
    );
}

#[test]
fn errors_and_help_omit_passwords() {
    let url = "http://me:secret@broker/";
    for message in [
        error_message("", &["--amqp-url", url], &[]),
        error_message("", &[], &[("GRAPEVINE_AMQP_URL", url)]),
        error_message(&format!("[serve]\namqp-url = '{url}'"), &[], &[]),
    ] {
        assert!(message.contains("--amqp-url") && !message.contains("secret"), "{message}");
    }
    for line in ["amqp-url = URL", "amqp-url = 'URL", "amqp-url = ['URL', 'URL']", "peer = 'URL'", "'URL' = 1"] {
        let message = error_message(&format!("[serve]\n{}", line.replace("URL", url)), &[], &[]);
        assert!(!message.contains("secret"), "{message}");
    }
    let right = "amqp://me:secret@broker/";
    let help = read_with(&format!("[serve]\namqp-url = '{right}'"), &["--help"], &[("GRAPEVINE_AMQP_URL", right)]);
    let help = help.unwrap_err().to_string();
    assert!(help.contains("--amqp-url") && !help.contains("secret"), "{help}");
}

#[test]
fn kubernetes_service_links_are_ignored_and_logged() {
    let link = ("GRAPEVINE_PORT", "tcp://10.0.0.7:8000");
    let others = [("GRAPEVINE_SERVICE_HOST", "10.0.0.7"), ("GRAPEVINE_PORT_8000_TCP", "tcp://10.0.0.7:8000")];
    let variables = [link, ("GRAPEVINE_PEER_PORT", "tcp://10.0.0.8:9001"), others[0], others[1]];
    let Invocation { cli, notes, .. } = read_with("", &[], &variables).unwrap();
    let args::Command::Serve(serve) = cli.command else { panic!("expected the serve command") };
    assert_eq!((serve.port, serve.peer_port), (8000, 9001));
    assert_eq!(notes.len(), 2, "{notes:?}");
    assert!(notes.iter().any(|note| note.starts_with("GRAPEVINE_PORT=tcp://10.0.0.7:8000 is ")), "{notes:?}");
    assert_eq!(port("[serve]\nport = 8100", &[], &[link]), 8100);
    // Commands that do not read the variable log nothing about it.
    let variable = |name: &str| (name == link.0).then(|| link.1.into());
    let watch = load(["grapevine", "watch"].map(OsString::from), variable).unwrap();
    assert_eq!(watch.notes, [""; 0]);
    assert!(read_with("", &[], &[("GRAPEVINE_PORT", "http://10.0.0.7")]).is_err());
}
