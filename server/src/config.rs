//! Merges flags, environment variables and the TOML configuration file.
//!
//! Values from the environment and the file become clap defaults, so explicit flags override them and all three sources
//! share the same validation.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::builder::{BoolishValueParser, Resettable};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};
use grapevine_client::endpoint::Endpoint;
use toml::{Table, Value};

use crate::cli::{self, Cli, URL_FLAG};

/// URL schemes in the `<SERVICE>_PORT` variables that Kubernetes injects into pods.
const SERVICE_SCHEMES: [&str; 3] = ["tcp://", "udp://", "sctp://"];

#[derive(Debug)]
pub struct Settings {
    pub cli: Cli,
    /// Messages to log once logging is initialised.
    pub notes: Vec<String>,
}

/// An error loading the configuration. Every variant except [`ConfigError::Help`] displays as one line.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The user requested help or the version, or gave no command.
    #[error(transparent)]
    Help(clap::Error),
    /// A flag, environment variable or configuration value is invalid.
    #[error("{0}")]
    Flags(String),
    #[error("failed to read the configuration file {path}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("the configuration file {path} is not valid TOML: line {line}: {reason}")]
    Syntax { path: PathBuf, line: usize, reason: String },
    #[error("the configuration file {path} has an unknown key {key:?}")]
    UnknownKey {
        path: PathBuf,
        /// Dotted path, such as `serve.port`.
        key: String,
    },
}

/// Parses `args` and merges in the environment (looked up through `variable`) and the configuration file.
///
/// # Errors
/// Fails if any source is invalid or the user requested help.
pub fn read(
    args: impl IntoIterator<Item = OsString>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Settings, ConfigError> {
    let args: Vec<OsString> = args.into_iter().collect();
    let mut layers = Layers { variable: &variable, presets: Vec::new(), service_links: BTreeMap::new() };
    let mut definition = Cli::command();
    if let Some(path) = layers.config_path(&args) {
        definition = layers.with_file(definition, &path)?;
    }
    let mut command = layers.with_environment(definition.clone());
    let matches = command.try_get_matches_from_mut(&args).map_err(|error| match error.kind() {
        // Render help from the definition that still has its environment variables, so they are listed.
        ErrorKind::DisplayHelp => {
            ConfigError::Help(definition.clone().try_get_matches_from(&args).err().unwrap_or(error))
        }
        ErrorKind::DisplayVersion | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => ConfigError::Help(error),
        _ => ConfigError::Flags(layers.format_error(error, &command)),
    })?;
    let mut cli =
        Cli::from_arg_matches(&matches).map_err(|error| ConfigError::Flags(layers.format_error(error, &command)))?;
    apply_url_flag(&mut cli.command, &matches)?;
    match cli.command.contradiction() {
        Some(message) => Err(ConfigError::Flags(message)),
        None => Ok(Settings { notes: layers.notes(&definition, &matches), cli }),
    }
}

/// Lets `--url` stand in for a positional URL. clap cannot give one argument both forms.
fn apply_url_flag(command: &mut cli::Command, matches: &ArgMatches) -> Result<(), ConfigError> {
    let (url, matches) = match (command, matches.subcommand()) {
        (cli::Command::Watch(flags), Some((_, matches))) => (&mut flags.url, matches),
        (cli::Command::Way(flags), Some((_, matches))) => (&mut flags.url, matches),
        (cli::Command::Republish(flags), Some((_, matches))) => (&mut flags.url, matches),
        _ => return Ok(()),
    };
    if let Some(flag) = matches.get_one::<Endpoint>(URL_FLAG) {
        if matches.value_source("url") == Some(ValueSource::CommandLine) {
            return Err(ConfigError::Flags("give the server URL as an argument or with --url, not both".to_owned()));
        }
        url.clone_from(flag);
    }
    Ok(())
}

/// Applies environment variables and the configuration file as flag defaults.
struct Layers<'a> {
    variable: &'a dyn Fn(&str) -> Option<OsString>,
    /// Values applied so far, kept so that errors can name their source.
    presets: Vec<Preset>,
    /// Ignored Kubernetes service variables, by name.
    service_links: BTreeMap<String, OsString>,
}

/// A flag value from the environment or the configuration file.
struct Preset {
    /// The flag's long name.
    flag: String,
    value: OsString,
    /// The variable name or file path that supplied the value.
    source: String,
}

impl Layers<'_> {
    /// Extracts `--config` or `GRAPEVINE_CONFIG` without validating the other arguments.
    fn config_path(&mut self, args: &[OsString]) -> Option<PathBuf> {
        let command = self.with_environment(Cli::command()).ignore_errors(true);
        let matches = command.try_get_matches_from(args).ok()?;
        let child = matches.subcommand().and_then(|(_, child)| child.try_get_one::<PathBuf>("config").ok().flatten());
        child.or_else(|| matches.try_get_one::<PathBuf>("config").ok().flatten()).cloned()
    }

    /// Applies environment variables in place of clap, in order to skip empty values and Kubernetes service links.
    fn with_environment(&mut self, command: Command) -> Command {
        command.mut_args(|arg| self.with_variable(arg)).mut_subcommands(|child| self.with_environment(child))
    }

    fn with_variable(&mut self, mut arg: Arg) -> Arg {
        if matches!(arg.get_action(), ArgAction::SetTrue) {
            arg = arg.value_parser(BoolishValueParser::new());
        }
        let Some(name) = arg.get_env().and_then(OsStr::to_str).map(str::to_owned) else { return arg };
        arg = arg.env(Resettable::Reset);
        match (self.variable)(&name).filter(|value| !value.is_empty()) {
            None => arg,
            // The positional URL reads the same variable.
            Some(_) if arg.get_id() == URL_FLAG => arg,
            Some(value) if is_service_link(&name, &value) => {
                self.service_links.insert(name, value);
                arg
            }
            Some(value) => self.preset(arg, vec![value], &name),
        }
    }

    fn with_file(&mut self, command: Command, path: &Path) -> Result<Command, ConfigError> {
        let text =
            std::fs::read_to_string(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let file: Table = text.parse().map_err(|error: toml::de::Error| ConfigError::Syntax {
            path: path.to_owned(),
            line: error
                .span()
                .and_then(|span| text.get(..span.start))
                .map_or(1, |before| before.lines().count().max(1)),
            reason: error.message().replace('\n', "; "),
        })?;
        self.with_table(command, file, "", path)
    }

    /// Applies a TOML table to `command`. `name` is the table's dotted path, used in errors.
    fn with_table(
        &mut self,
        mut command: Command,
        table: Table,
        name: &str,
        path: &Path,
    ) -> Result<Command, ConfigError> {
        for (key, value) in table {
            let name = if name.is_empty() { key.clone() } else { format!("{name}.{key}") };
            let unknown = || ConfigError::UnknownKey { path: path.to_owned(), key: name.clone() };
            if let Value::Table(child) = value {
                let subcommand = command.find_subcommand(&key).cloned().ok_or_else(unknown)?;
                let subcommand = self.with_table(subcommand, child, &name, path)?;
                // The key may be an alias, but `mut_subcommand` accepts only the primary name.
                let primary_name = subcommand.get_name().to_owned();
                command = command.mut_subcommand(primary_name, |_| subcommand);
            } else {
                let flag = find_arg(&command, &key).ok_or_else(unknown)?;
                let values = to_arg_values(value).ok_or_else(unknown)?;
                let source = path.display().to_string();
                // Unlike `mut_arg`, this keeps positional arguments in order.
                command = command.mut_args(|arg| {
                    if *arg.get_id() == flag { self.preset(arg, values.clone(), &source) } else { arg }
                });
            }
        }
        Ok(command)
    }

    fn preset(&mut self, arg: Arg, values: Vec<OsString>, source: &str) -> Arg {
        let flag = arg_name(&arg).to_owned();
        let from = |value: &OsString| Preset { flag: flag.clone(), value: value.clone(), source: source.to_owned() };
        self.presets.extend(values.iter().map(from));
        let secret = arg.is_hide_env_values_set();
        arg.required(false).default_values(values).hide_default_value(secret)
    }

    /// Formats a clap error as one line without usage hints or secrets. Names the variable or file that supplied the
    /// invalid value, if any.
    fn format_error(&self, mut error: clap::Error, command: &Command) -> String {
        let text = |kind| match error.get(kind) {
            Some(ContextValue::String(text)) => text.clone(),
            _ => String::new(),
        };
        let (arg, value) = (text(ContextKind::InvalidArg), text(ContextKind::InvalidValue));
        // clap displays positional arguments as <NAME>.
        let flag = arg.split_whitespace().next().unwrap_or_default().trim_start_matches("--");
        let flag = flag.trim_matches(['<', '>', '[', ']']).to_lowercase();
        let supplied_value = |preset: &&Preset| preset.flag == flag && preset.value.to_string_lossy().contains(&value);
        let source = self.presets.iter().rfind(supplied_value).map(|preset| format!(" (from {})", preset.source));
        if is_secret(command, &flag) && !value.is_empty() {
            error.insert(ContextKind::InvalidValue, ContextValue::String("…".to_owned()));
        }
        let message = error.render().to_string();
        let message = message.strip_prefix("error: ").unwrap_or(&message);
        let hints = ["Usage:", "For more information"];
        let paragraphs =
            message.split("\n\n").filter(|paragraph| !hints.iter().any(|hint| paragraph.starts_with(hint)));
        let lines = paragraphs.map(|paragraph| paragraph.lines().map(str::trim).collect::<Vec<_>>().join(" "));
        let line = lines.map(|line| line.trim().to_owned()).collect::<Vec<_>>().join("; ");
        format!("{line}{}", source.unwrap_or_default())
    }

    /// Returns a log message for each ignored Kubernetes variable that the selected command would have read.
    fn notes(&self, definition: &Command, matches: &ArgMatches) -> Vec<String> {
        let read = variables(definition, matches);
        let links = self.service_links.iter().filter(|(name, _)| read.contains(&OsStr::new(name)));
        let note = |(name, value): (&String, &OsString)| {
            let value = value.to_string_lossy();
            format!("{name}={value} is ignored because it looks like a service address injected by Kubernetes")
        };
        links.map(note).collect()
    }
}

/// Returns the environment variables that the selected command reads.
fn variables<'a>(command: &'a Command, matches: &ArgMatches) -> Vec<&'a OsStr> {
    let mut variables: Vec<&OsStr> = command.get_arguments().filter_map(Arg::get_env).collect();
    if let Some((name, child)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        variables.extend(self::variables(subcommand, child));
    }
    variables
}

fn is_service_link(name: &str, value: &OsStr) -> bool {
    let value = value.to_string_lossy();
    name.ends_with("_PORT") && SERVICE_SCHEMES.iter().any(|scheme| value.starts_with(scheme))
}

/// Returns whether any command marks the value of `flag` as secret.
fn is_secret(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|arg| arg_name(arg) == flag && arg.is_hide_env_values_set())
        || command.get_subcommands().any(|child| is_secret(child, flag))
}

/// Finds the argument for a TOML key. Excludes `config`, because configuration files cannot be nested.
fn find_arg(command: &Command, name: &str) -> Option<clap::Id> {
    let flag = command.get_arguments().find(|arg| arg_name(arg) == name && name != "config")?;
    Some(flag.get_id().clone())
}

fn arg_name(arg: &Arg) -> &str {
    arg.get_long().unwrap_or(arg.get_id().as_str())
}

/// Converts a TOML scalar or array to argument values.
fn to_arg_values(value: Value) -> Option<Vec<OsString>> {
    let text = match value {
        Value::String(text) => text,
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Boolean(flag) => flag.to_string(),
        Value::Array(values) => return values.into_iter().map(|one| to_arg_values(one)?.pop()).collect(),
        Value::Datetime(_) | Value::Table(_) => return None,
    };
    Some(vec![text.into()])
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read_with(file: &str, flags: &[&str], variables: &[(&str, &str)]) -> Result<Settings, ConfigError> {
        let mut config = tempfile::NamedTempFile::new().unwrap();
        config.write_all(file.as_bytes()).unwrap();
        let path = config.path().to_str().unwrap().to_owned();
        let args = ["grapevine", "serve", "--config", &path].into_iter().chain(flags.iter().copied());
        let variable = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
        read(args.map(OsString::from), variable)
    }

    fn port(file: &str, flags: &[&str], variables: &[(&str, &str)]) -> u16 {
        let cli::Command::Serve(serve) = read_with(file, flags, variables).unwrap().cli.command else {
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
    fn way_is_an_alias_of_trace() {
        for (command, table) in [("trace", "trace"), ("trace", "way"), ("way", "trace"), ("way", "way")] {
            let mut config = tempfile::NamedTempFile::new().unwrap();
            writeln!(config, "[{table}]\nuser = 'alice'").unwrap();
            let args = ["grapevine", command, "--config", config.path().to_str().unwrap()];
            let variable = |name: &str| (name == "GRAPEVINE_FILE").then(|| OsString::from("plan.txt"));
            let settings = read(args.map(OsString::from), variable).unwrap();
            let cli::Command::Way(flags) = settings.cli.command else { panic!("expected the trace command") };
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
            let settings = read(args.iter().chain(positional).map(OsString::from), |_: &str| None).unwrap();
            let cli::Command::Way(flags) = settings.cli.command else { panic!("expected the trace command") };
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
            let url = match read(line.split(' ').map(OsString::from), variable).unwrap().cli.command {
                cli::Command::Watch(flags) => flags.url,
                cli::Command::Machines(flags) => flags.server.url,
                other => panic!("unexpected command {other:?}"),
            };
            assert_eq!(url.authority, expected, "{line}");
        }
    }

    #[test]
    fn unknown_key_is_rejected() {
        for (file, key) in [
            ("[serve]\nprot = 1", "serve.prot"),
            ("[server]\nport = 1", "server"),
            ("port = 1", "port"),
            ("[bench.gossips]\nnodes = 2", "bench.gossips"),
            ("config = 'other'", "config"),
        ] {
            let message = error_message(file, &[], &[]);
            assert!(message.ends_with(&format!("has an unknown key {key:?}")), "{message}");
        }
    }

    #[test]
    fn toml_syntax_error_reports_line_number() {
        let message = error_message("[serve]\nport = 1\nport = = 2\n", &[], &[]);
        assert!(message.contains("line 3: ") && !message.contains('\n'), "{message}");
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
        let Settings { cli, notes } = read_with("", &[], &variables).unwrap();
        let cli::Command::Serve(serve) = cli.command else { panic!("expected the serve command") };
        assert_eq!((serve.port, serve.peer_port), (8000, 9001));
        assert_eq!(notes.len(), 2, "{notes:?}");
        assert!(notes.iter().any(|note| note.starts_with("GRAPEVINE_PORT=tcp://10.0.0.7:8000 is ")), "{notes:?}");
        assert_eq!(port("[serve]\nport = 8100", &[], &[link]), 8100);
        // Commands that do not read the variable log nothing about it.
        let variable = |name: &str| (name == link.0).then(|| link.1.into());
        let watch = read(["grapevine", "watch"].map(OsString::from), variable).unwrap();
        assert_eq!(watch.notes, [""; 0]);
        assert!(read_with("", &[], &[("GRAPEVINE_PORT", "http://10.0.0.7")]).is_err());
    }
}
