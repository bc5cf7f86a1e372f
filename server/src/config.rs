//! Merges flags, environment variables and the TOML configuration file.
//!
//! Values from the environment and the file become clap defaults, so explicit flags override them and all three sources
//! share the same validation.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::builder::{BoolishValueParser, Resettable};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};
use grapevine_base::hint;
use grapevine_base::secret::redact;
use grapevine_base::text::unquote;
use grapevine_client::endpoint::Endpoint;
use grapevine_deploy::deploy::service::Service;
use grapevine_deploy::deploy::shared_paths::SharedPath;

use crate::args::deploy::Form;
use crate::args::setup::Config;
use crate::args::values::patient_program;
use crate::args::{self, Cli, URL_FLAG, help};
use crate::config::file::{ConfigFile, Setting};
use crate::config::keys::{DATA_DIR, arg_name, dotted};
use crate::config::lines::Lines;

mod file;
pub(crate) mod fleet;
mod hints;
mod keys;
mod lines;
pub(crate) mod packaged;

/// URL schemes in the `<SERVICE>_PORT` variables that Kubernetes injects into pods.
const SERVICE_SCHEMES: [&str; 3] = ["tcp://", "udp://", "sctp://"];

/// Flags that restrict a command, each with the consequence of leaving it out. An unset CI secret is an empty variable,
/// so these are refused if they are empty.
const RESTRICTIONS: [(&str, &str, &str); 11] = [
    ("token", "scope", "the token would reach every name that its user does"),
    ("token", "read-only", "the token could write"),
    ("token", "expires", "the token would never expire"),
    ("user", "role", "the user could publish"),
    ("push", "readers", "every machine could read a new artifact"),
    ("push", "exclude", "it would exclude nothing"),
    ("push", "exclude-from", "it would exclude nothing"),
    ("push", "if-version", "the push would replace any version"),
    ("push", "dry-run", "the push would be published"),
    ("promote", "if-version", "the promotion would replace any version"),
    ("promote", "dry-run", "the promotion would be published"),
];

/// A command that reads every top-level key and requires no argument.
const TOP_LEVEL_READER: &str = "fsck";

/// What the arguments, the environment and the configuration file ask for.
#[derive(Debug)]
pub struct Invocation {
    pub cli: Cli,
    /// Messages to log once logging is initialised.
    pub notes: Vec<String>,
    /// The same for settings that are valid, but probably mistakes.
    pub warnings: Vec<String>,
    /// Whether the command prints JSON.
    pub is_json: bool,
    pub hints: hint::Context,
    /// Whether the server uses PostgreSQL and S3. A peer beside it has the same file and environment.
    pub has_shared_storage: bool,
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
    #[error(
        "the configuration file {} has an unknown key {:?}{}",
        Lines::read(.path).place(.path, .key), redact(.key), keys::hint(.key)
    )]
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
pub fn load(
    args: impl IntoIterator<Item = OsString>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Invocation, ConfigError> {
    parse(&args.into_iter().collect::<Vec<_>>(), &variable, false)?.map_err(Review::into_error)
}

/// Like [`load`], for the start of this process. A peer's deployments may wait for users and programs that are late.
pub fn load_at_start() -> Result<Invocation, ConfigError> {
    parse(&std::env::args_os().collect::<Vec<_>>(), &|name| std::env::var_os(name), true)?.map_err(Review::into_error)
}

/// The findings about one command's table.
pub(crate) struct Review {
    pub(crate) warnings: Vec<String>,
    /// A message, if the command needs further arguments.
    pub(crate) missing: Option<String>,
}

impl Review {
    fn into_error(self) -> ConfigError {
        ConfigError::Flags(self.missing.unwrap_or_default())
    }
}

/// Parses every command's table in the file at `path` as that command would.
pub(crate) fn check_tables(
    path: &Path,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Vec<(String, Review)>, ConfigError> {
    let check_table = |table: &str| {
        let command = ["grapevine"].into_iter().chain(table.split('.')).chain(["--config"]).map(OsString::from);
        match parse(&command.chain([path.into()]).collect::<Vec<_>>(), &variable, false) {
            Ok(Ok(Invocation { warnings, .. })) => Ok((table.to_owned(), Review { warnings, missing: None })),
            Ok(Err(review)) => Ok((table.to_owned(), review)),
            Err(ConfigError::Flags(message)) if table != TOP_LEVEL_READER => {
                Err(ConfigError::Flags(format!("[{table}]: {message}")))
            }
            Err(error) => Err(error),
        }
    };
    let root = Cli::command();
    let file = ConfigFile::read(path, &root)?;
    check_table(TOP_LEVEL_READER).map(drop)?;
    file.command_tables(&root).map(check_table).collect()
}

/// Like [`load`], but returns missing arguments as the inner error.
fn parse(
    args: &[OsString],
    variable: &dyn Fn(&str) -> Option<OsString>,
    is_patient: bool,
) -> Result<Result<Invocation, Review>, ConfigError> {
    let mut layers = Layers {
        variable,
        presets: Vec::new(),
        empty: Vec::new(),
        lines: Lines::default(),
        service_links: BTreeMap::new(),
    };
    let mut definition = Cli::command();
    let mut has_shared_storage = variable("GRAPEVINE_BLOB_URL").is_some_and(|url| !url.is_empty());
    // A lenient first pass finds the file and the command, while required flags may still be missing.
    if let Ok(lenient) = layers.with_environment(definition.clone()).ignore_errors(true).try_get_matches_from(args) {
        let named = innermost(&lenient).try_get_one::<PathBuf>("config").ok().flatten().map(PathBuf::as_path);
        let flags = innermost(&lenient);
        let needs_data_dir =
            flags.ids().any(|id| id == "data_dir") && !matches!(flags.try_get_one("verify"), Ok(Some(true)));
        let lacks_place = needs_data_dir && !layers.is_given(&lenient, DATA_DIR) && !uses_api(&lenient, &layers);
        let command = lenient.subcommand_name().filter(|_| lacks_place);
        let default = command.filter(|_| named.is_none()).map_or(Ok(None), packaged::file_for)?;
        if let Some(path) = named.or(default) {
            let file = ConfigFile::read(path, &definition)?;
            definition = layers.with_file(definition, &file, "", &lenient)?;
            has_shared_storage |= file.has_shared_storage();
            layers.lines = file.lines;
        }
    }
    let mut command = layers.with_environment(definition.clone());
    let mut parsed = command.try_get_matches_from_mut(args);
    if is_patient && parsed.as_ref().is_err_and(|error| error.kind() == ErrorKind::ValueValidation) {
        parsed = parse_patiently(layers.with_environment(definition.clone()), args).map_or(parsed, Ok);
    }
    let matches = match parsed {
        Ok(matches) => matches,
        Err(error) => {
            return match error.kind() {
                // Render help from the definition that still has its environment variables, so they are listed.
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                    let is_short = error.kind() != ErrorKind::DisplayHelp || args.iter().any(|arg| arg == "-h");
                    let help = help::for_display(definition, is_short).try_get_matches_from(args).err();
                    Err(ConfigError::Help(help.filter(|help| help.kind() == error.kind()).unwrap_or(error)))
                }
                ErrorKind::DisplayVersion => Err(ConfigError::Help(error)),
                ErrorKind::MissingRequiredArgument => {
                    let missing = Some(layers.format_error(error, &command));
                    let lenient = layers.with_environment(definition).ignore_errors(true).try_get_matches_from(args);
                    Ok(Err(Review { warnings: lenient.iter().flat_map(shared_path_warnings).collect(), missing }))
                }
                _ => Err(ConfigError::Flags(layers.format_error(error, &command))),
            };
        }
    };
    let mut cli =
        Cli::from_arg_matches(&matches).map_err(|error| ConfigError::Flags(layers.format_error(error, &command)))?;
    complete(&mut cli, &matches, &layers)?;
    refuse_empty_restrictions(&matches, &layers)?;
    let warnings = cli.command.warnings().into_iter().chain(shared_path_warnings(&matches)).collect();
    let is_json = matches!(innermost(&matches).try_get_one("json"), Ok(Some(true)));
    let hints = hints::context(&matches, &layers);
    has_shared_storage |= matches!(&cli.command, args::Command::Serve(serve) if serve.storage.urls.blob_url.is_some());
    let notes = layers.notes(&definition, &matches);
    Ok(Ok(Invocation { cli, notes, warnings, is_json, hints, has_shared_storage }))
}

fn refuse_empty_restrictions(matches: &ArgMatches, layers: &Layers<'_>) -> Result<(), ConfigError> {
    for (command, flag, consequence) in RESTRICTIONS {
        if matches.subcommand_name() == Some(command)
            && let Some(source) = layers.empty_source(matches, flag)
        {
            return Err(ConfigError::Flags(format!(
                "{source} is empty, so {consequence}; give it a value, or remove it"
            )));
        }
    }
    Ok(())
}

/// Parses the arguments of a peer that keeps running, whose programs, users and groups may appear later.
fn parse_patiently(command: Command, args: &[OsString]) -> Option<ArgMatches> {
    let relax = |arg: Arg| match arg.get_id().as_str() {
        "deploy" => arg.value_parser(|text: &str| Form::Deploy.patient_flag(text)),
        "service" => arg.value_parser(|text: &str| Form::Service.patient_flag(text)),
        "on_held" => arg.value_parser(patient_program),
        _ => arg,
    };
    let matches = command.mut_subcommand("peer", |peer| peer.mut_args(relax)).try_get_matches_from(args).ok()?;
    (!matches.subcommand_matches("peer")?.get_flag("once")).then_some(matches)
}

/// Works on an incomplete command too, such as a peer whose port is not in the file.
fn shared_path_warnings(matches: &ArgMatches) -> impl Iterator<Item = String> {
    let values = |flag| innermost(matches).try_get_many::<Arc<Service>>(flag).into_iter().flatten().flatten();
    let artifacts = ["deploy", "service"].into_iter().flat_map(values).flat_map(|service| &service.artifacts);
    artifacts.flat_map(|artifact| &artifact.shared).filter_map(SharedPath::mistake)
}

/// Fills the fields that clap cannot, and checks the combination of flags.
fn complete(
    Cli { command, config, .. }: &mut Cli,
    matches: &ArgMatches,
    layers: &Layers<'_>,
) -> Result<(), ConfigError> {
    apply_url_flag(command, matches)?;
    prefer_typed_wait(command, innermost(matches));
    match command {
        args::Command::Serve(serve) => {
            serve.keep_versions_given = layers.is_given(matches, "keep-versions");
            serve.amqp_url = amqp_urls(matches);
        }
        args::Command::Bridge(bridge) => bridge.amqp_url = amqp_urls(matches).unwrap_or_default(),
        args::Command::Peer(peer) => peer.content_given = layers.is_given(matches, "content"),
        args::Command::User(user) if !uses_api(matches, layers) => user.place_mut().url = None,
        args::Command::Token(token) if !uses_api(matches, layers) => token.place_mut().url = None,
        args::Command::Config(Config::Check(check)) if check.label.is_empty() => {
            check.file = check.file.take().or(config.clone());
        }
        _ => {}
    }
    command.contradiction().map_or(Ok(()), |message| Err(ConfigError::Flags(message)))
}

/// Returns whether `user` or `token` is to act on a server's URL, because that comes from a stronger source than any
/// data directory. A packaged machine has the directory in its configuration file, also for a user who cannot open it.
fn uses_api(matches: &ArgMatches, layers: &Layers<'_>) -> bool {
    matches!(matches.subcommand_name(), Some("user" | "token"))
        && layers.strength(matches, "url") > layers.strength(matches, DATA_DIR)
}

fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, child)| innermost(child))
}

/// Joins the values of `--amqp-url`, whose field holds one string.
fn amqp_urls(matches: &ArgMatches) -> Option<String> {
    Some(innermost(matches).get_many::<String>("amqp_url")?.cloned().collect::<Vec<_>>().join(","))
}

/// Lets `--detach` on the command line override `--wait` and `--min` from another source, and the reverse.
fn prefer_typed_wait(command: &mut args::Command, matches: &ArgMatches) {
    let Some((flags, min)) = command.waiting() else { return };
    let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);

    match (is_typed("detach"), is_typed("wait") || (min.is_some() && is_typed("min"))) {
        (true, false) => {
            flags.wait = None;
            min.and_then(Option::take);
        }
        (false, true) => flags.detach = false,
        _ => {}
    }
}

/// Lets `--url` stand in for a positional URL. clap cannot give one argument both forms.
fn apply_url_flag(command: &mut args::Command, matches: &ArgMatches) -> Result<(), ConfigError> {
    let (url, matches) = match (command, matches.subcommand()) {
        (args::Command::Watch(flags), Some((_, matches))) => (&mut flags.url, matches),
        (args::Command::Trace(flags), Some((_, matches))) => (&mut flags.url, matches),
        (args::Command::Republish(flags), Some((_, matches))) => (&mut flags.url, matches),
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
    /// The flags whose variable or list is empty, each with the name of that source.
    empty: Vec<(String, String)>,
    lines: Lines,
    /// Ignored Kubernetes service variables, by name.
    service_links: BTreeMap<String, OsString>,
}

/// A flag value from the environment or the configuration file.
struct Preset {
    /// The flag's long name.
    flag: String,
    value: OsString,
    source: Source,
}

#[derive(Clone)]
enum Source {
    Variable(String),
    File { path: PathBuf, key: String },
}

/// Where a flag's value comes from. Each overrides the earlier ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Strength {
    Default,
    File,
    Variable,
    CommandLine,
}

impl Layers<'_> {
    fn strength(&self, matches: &ArgMatches, flag: &str) -> Strength {
        let matches = innermost(matches);
        let id = flag.replace('-', "_");
        // Other commands' flags have presets too.
        if !matches.ids().any(|known| *known == id) {
            return Strength::Default;
        }
        if matches.value_source(&id) == Some(ValueSource::CommandLine) {
            return Strength::CommandLine;
        }

        let presets = self.presets.iter().filter(|preset| preset.flag == flag);
        let strengths = presets.map(|preset| match preset.source {
            Source::File { .. } => Strength::File,
            Source::Variable(_) => Strength::Variable,
        });
        strengths.max().unwrap_or(Strength::Default)
    }

    /// Returns whether a flag of the selected command was set by any source.
    fn is_given(&self, matches: &ArgMatches, flag: &str) -> bool {
        innermost(matches).value_source(&flag.replace('-', "_")) == Some(ValueSource::CommandLine)
            || self.presets.iter().any(|preset| preset.flag == flag)
    }

    /// Returns the empty variable or list of a flag that the selected command has, unless another source sets it.
    fn empty_source(&self, matches: &ArgMatches, flag: &str) -> Option<String> {
        let has_flag = innermost(matches).try_contains_id(&flag.replace('-', "_")).is_ok();
        let (_, source) = self.empty.iter().find(|(empty, _)| empty == flag)?;
        (has_flag && !self.is_given(matches, flag)).then(|| source.clone())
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
        match (self.variable)(&name).map(unquote_variable) {
            None => arg,
            Some(value) if value.is_empty() => {
                self.empty.push((arg_name(&arg).to_owned(), name));
                arg
            }
            // The positional URL reads the same variable.
            Some(_) if arg.get_id() == URL_FLAG => arg,
            Some(value) if is_service_link(&name, &value) => {
                self.service_links.insert(name, value);
                arg
            }
            Some(value) => self.preset(arg, vec![(value, Source::Variable(name))]),
        }
    }

    /// Applies the file to `command`, whose table is `table`, and to the subcommand that `matches` selects.
    fn with_file(
        &mut self,
        mut command: Command,
        file: &ConfigFile<'_>,
        table: &str,
        matches: &ArgMatches,
    ) -> Result<Command, ConfigError> {
        let mut values = BTreeMap::new();
        // The positional URL reads the same key.
        for arg in command.get_arguments().filter(|arg| arg.get_id() != URL_FLAG) {
            values.extend(file.values(table, arg)?.map(|texts| (arg.get_id().clone(), texts)));
        }
        let with_source =
            |Setting { key, value }| (OsString::from(value), Source::File { path: file.path.to_owned(), key });
        // Unlike `mut_arg`, this keeps positional arguments in order.
        command = command.mut_args(|arg| match values.remove(arg.get_id()) {
            Some(texts) => {
                if texts.is_empty() {
                    let flag = arg_name(&arg);
                    self.empty.push((flag.to_owned(), format!("`{flag}` in {}", file.path.display())));
                }
                self.preset(arg, texts.into_iter().map(with_source).collect())
            }
            None => arg,
        });
        if let Some((name, matches)) = matches.subcommand()
            && let Some(child) = command.find_subcommand_mut(name)
        {
            *child = self.with_file(child.clone(), file, &dotted(table, name), matches)?;
        }
        Ok(command)
    }

    fn preset(&mut self, arg: Arg, given: Vec<(OsString, Source)>) -> Arg {
        let mut values = Vec::new();
        for (value, source) in given {
            let items = match arg.get_value_delimiter() {
                Some(delimiter) => {
                    let list = value.to_string_lossy();
                    list.split(delimiter).map(unquote).filter(|item| !item.is_empty()).map(OsString::from).collect()
                }
                None => vec![value],
            };
            for value in items {
                values.push(value.clone());
                self.presets.push(Preset { flag: arg_name(&arg).to_owned(), value, source: source.clone() });
            }
        }
        let secret = arg.is_hide_env_values_set();
        arg.required(false).default_values(values).hide_default_value(secret)
    }

    /// Returns the variable or the key that supplied a `value`.
    fn source_of(&self, flag: &str, value: &str) -> Option<&Source> {
        let presets = self.presets.iter().filter(|preset| preset.flag == flag);
        let candidates = presets.filter(|preset| preset.value.to_string_lossy().contains(value));
        // Of equal candidates, this is the last, which has precedence.
        Some(&candidates.max_by_key(|preset| preset.value == value)?.source)
    }

    /// Formats a clap error as one line without usage hints or secrets. Names the variable or file that supplied the
    /// invalid value, if any.
    fn format_error(&self, mut error: clap::Error, command: &Command) -> String {
        let text = |kind| match error.get(kind) {
            Some(ContextValue::String(text)) => text.clone(),
            _ => String::new(),
        };
        let arg = text(ContextKind::InvalidArg);
        let value = text(ContextKind::InvalidValue);
        // clap displays positional arguments as <NAME>.
        let flag = arg.split_whitespace().next().unwrap_or_default().trim_start_matches("--");
        let flag = flag.trim_matches(['<', '>', '[', ']']).to_lowercase();
        let reason = error.source().map_or_default(ToString::to_string);
        let is_table = ["service", "deploy"].contains(&flag.as_str());
        let source = match self.source_of(&flag, &value) {
            Some(Source::Variable(name)) => format!(" (from {name})"),
            Some(Source::File { path, key }) => {
                let place = self.lines.place(path, self.lines.blamed(key, &reason));
                if is_table {
                    return format!("{place}: {}", redact(&reason));
                }
                format!(" (from {place})")
            }
            None => String::new(),
        };

        // A deployment's text shows which of several is invalid, so it stays unless it has headers.
        let hides_value = if is_table {
            value.to_lowercase().contains("header")
        } else {
            is_secret(command, &flag) && !value.is_empty()
        };
        if hides_value {
            error.insert(ContextKind::InvalidValue, ContextValue::String("…".to_owned()));
        }
        // A second URL after one `--notify` is as secret as the first.
        if error.kind() == ErrorKind::UnknownArgument && arg.starts_with("http") && arg.contains("://") {
            let origin: Vec<_> = arg.split('/').take(3).collect();
            error.insert(ContextKind::InvalidArg, ContextValue::String(format!("{}/…", origin.join("/"))));
        }
        let rendered = error.render().to_string();
        let message = redact(&rendered);
        let message = message.strip_prefix("error: ").unwrap_or(&message);
        let hints = ["Usage:", "For more information"];
        let paragraphs =
            message.split("\n\n").filter(|paragraph| !hints.iter().any(|hint| paragraph.starts_with(hint)));
        let lines = paragraphs.map(|paragraph| paragraph.lines().map(str::trim).collect::<Vec<_>>().join(" "));
        let line = lines.map(|line| line.trim().to_owned()).collect::<Vec<_>>().join("; ");
        format!("{line}{source}")
    }

    /// Returns a log message for each ignored Kubernetes variable and unexpanded path of the selected command.
    fn notes(&self, definition: &Command, matches: &ArgMatches) -> Vec<String> {
        let read = variables(definition, matches);
        let links = self.service_links.iter().filter(|(name, _)| read.contains(&OsStr::new(name)));
        let note = |(name, value): (&String, &OsString)| {
            let value = value.to_string_lossy();
            format!("{name}={value} is ignored because it looks like a service address injected by Kubernetes")
        };
        links.map(note).chain(unexpanded_paths(innermost(matches))).collect()
    }
}

fn unexpanded_paths(matches: &ArgMatches) -> impl Iterator<Item = String> {
    let paths = matches.ids().filter_map(|id| matches.try_get_one::<PathBuf>(id.as_str()).ok().flatten());
    paths.filter(|path| path.to_string_lossy().starts_with(['~', '$'])).map(|path| {
        format!(
            "the path {0} is not expanded and means ./{0}; use an absolute path for another location",
            path.display()
        )
    })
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

/// Removes the quotes that `docker run --env-file` keeps, and the carriage return of a file with CRLF line endings.
fn unquote_variable(value: OsString) -> OsString {
    match value.to_str() {
        // In `'a','b'` the outer quotes are not a pair.
        Some(text) if !text.contains("',") && !text.contains("\",") => unquote(text).into(),
        _ => value,
    }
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

#[cfg(test)]
mod tests;
