//! Parses every `grapevine` command in the manual, including those that no other test runs.

use std::ffi::OsString;
use std::fs;
use std::path::Path;

use clap::Parser as _;
use clap::error::ErrorKind;
use server::args::Cli;
use server::config::{self, ConfigError};

use crate::manual::pages::markdown_files;

const INVITATION: &str =
    "gv1.DjEyNy4wLjAuMTo5MTAxBGhvbWXJrhVjA9lg22eVSaTMwA6Qc5IAoYPr90ew3VL-sbliF_BeDVr6snMjJevQdVTeSHY";
/// What an example with `--config` may leave to its file.
const CONFIG: &str = "[peer]\nport = 0\ndata-dir = 'data'";
/// The container image sets `GRAPEVINE_DATA_DIR`.
const IN_CONTAINER: &str = "--data-dir=/var/lib/grapevine";
/// Its strings that begin with `grapevine` are signature contexts.
const NOT_A_GUIDE: &str = "internals/protocol.md";

/// Returns the arguments of the `grapevine` command in a shell line, with values for placeholders.
fn arguments(line: &str) -> Option<Vec<String>> {
    let words = shlex::split(&line.replace("=$(", "= "))?;
    let is_program = |word: &str| word == "grapevine" || word.ends_with("/grapevine");
    let is_command = |word: &str| word.starts_with(|c: char| c.is_ascii_lowercase()) && !is_program(word);
    let start = words.windows(2).position(|pair| is_program(&pair[0]) && is_command(&pair[1]))?;
    let value = |word: &str| match word {
        "HOST:PORT" => "127.0.0.1:9001".to_owned(),
        "INVITATION" | "gv1.…" => INVITATION.to_owned(),
        // The shell's value is unknown here. A digit is valid as a name, a path and a number.
        _ if word.contains('$') => "1".to_owned(),
        _ => word.trim_end_matches(')').to_owned(),
    };
    let own = words[start..].iter().take_while(|word| !word.starts_with(['|', '&', '>', '<']));
    let is_peer_container = words[0] == "docker" && words[start + 1] == "peer";
    Some(own.map(|word| value(word)).chain(is_peer_container.then(|| IN_CONTAINER.to_owned())).collect())
}

/// Prose may name a command without the arguments that it needs.
fn check(args: &[String], is_prose: bool, config: &Path) -> Result<(), String> {
    let is_incomplete = Cli::try_parse_from(args).is_err_and(|error| {
        matches!(error.kind(), ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand)
    });
    if is_prose && is_incomplete {
        return Ok(());
    }
    let mut args: Vec<OsString> = args.iter().map(OsString::from).collect();
    if let Some(flag) = args.iter().position(|arg| arg == "--config") {
        args[flag + 1] = config.into();
    }
    match config::load(args, |_variable| None) {
        Ok(_) => Ok(()),
        Err(ConfigError::Help(help)) if help.exit_code() == 0 => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the lines of a page's shell blocks and its code spans, each with whether it is in prose.
fn shell_lines(page: &str) -> Vec<(String, bool)> {
    let mut lines = Vec::new();
    for (index, part) in page.replace("\\\n", " ").split("```").enumerate() {
        if index % 2 == 0 {
            let spans = part.split('`').skip(1).step_by(2).filter(|span| span.contains("grapevine "));
            lines.extend(spans.map(|span| (span.replace('\n', " "), true)));
        } else {
            let is_shell = part.starts_with("sh\n");
            lines.extend(
                part.lines().filter(|line| is_shell || line.starts_with("$ ")).map(|line| (line.to_owned(), false)),
            );
        }
    }
    lines
}

#[test]
fn invalid_commands_are_found() {
    let page = "Run `grapevine psuh` or `grapevine push`.\n```sh\nsudo grapevine peer \\\n  --zone a # no port\n\
                TOKEN=$(grapevine token create ci)\ngrapevine push a --min 3 --detach | tee log\n```";
    let is_valid =
        |(line, is_prose): &(String, bool)| check(&arguments(line).unwrap(), *is_prose, Path::new("")).is_ok();
    let commands = shell_lines(page).into_iter().filter(|(line, _)| line.contains("grapevine"));
    assert_eq!(commands.map(|line| is_valid(&line)).collect::<Vec<_>>(), [false, true, false, true, false]);
}

mod slow {
    use super::*;

    #[test]
    fn every_command_in_the_manual_parses() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let config = tempfile::NamedTempFile::new().unwrap();
        fs::write(&config, CONFIG).unwrap();
        let guides = markdown_files(&root.join("docs")).into_iter().filter(|path| !path.ends_with(NOT_A_GUIDE));
        let mut checked = 0;
        let mut invalid = Vec::new();
        for page in guides.chain(["README.md", "CONTRIBUTING.md"].map(|name| root.join(name))) {
            for (line, is_prose) in shell_lines(&fs::read_to_string(&page).unwrap()) {
                let Some(args) = arguments(&line) else { continue };
                checked += 1;
                if let Err(error) = check(&args, is_prose, config.path()) {
                    invalid.push(format!("{}: `{}`: {error}", page.display(), line.trim()));
                }
            }
        }
        assert!(checked > 200, "found only {checked} commands");
        assert!(invalid.is_empty(), "{}", invalid.join("\n"));
    }
}
