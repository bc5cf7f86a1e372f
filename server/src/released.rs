//! Released items that the product does not use. Each converts into or calls its current counterpart.

#[macro_use]
mod frozen;

pub mod cli;
pub(crate) mod paths;

pub(crate) mod commands {
    use grapevine_client::status::Incomplete;
    use grapevine_client::wait::verdict::Verdict;

    use super::cli::Command;
    use super::frozen::Released as _;
    use crate::logging::LogOutput;

    /// Runs a command to completion.
    ///
    /// # Errors
    /// Returns [`crate::commands::BadInput`] for usage and configuration errors, and other types for runtime failures.
    pub fn run(command: Command) -> anyhow::Result<()> {
        crate::commands::execute(command.into_current(), None).map_err(|error| {
            let released = error.downcast_ref::<Verdict>().and_then(|verdict| Incomplete::try_from(*verdict).ok());
            released.map_or(error, Into::into)
        })
    }

    pub fn log_output(command: &Command) -> LogOutput {
        match command {
            Command::Bench(grapevine_bench::args::Bench::Child(_)) => LogOutput::Nowhere,
            _ => LogOutput::Terminal,
        }
    }
}

pub(crate) mod config {
    use std::ffi::OsString;
    use std::path::Path;

    use super::cli::Cli;
    use super::frozen::Released as _;
    use crate::args::Command;
    use crate::config::{ConfigError, Invocation, check_tables, load};

    #[derive(Debug)]
    pub struct Settings {
        pub cli: Cli,
        /// Messages to log once logging is initialised.
        pub notes: Vec<String>,
    }

    /// Parses `args` and merges in the environment (looked up through `variable`) and the configuration file.
    ///
    /// # Errors
    /// Fails if any source is invalid or sets something that [`Cli`] has no place for, or if the user requested help.
    pub fn read(
        args: impl IntoIterator<Item = OsString>,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Settings, ConfigError> {
        let Invocation { mut cli, mut notes, warnings, .. } = load(args, variable)?;
        notes.extend(warnings);
        if let Command::Push(push) = &mut cli.command {
            notes.extend(push.empty_readers.take().map(|setting| format!("{setting} is empty")));
        }
        let cli = Cli::from_current(cli).map_err(|error| ConfigError::Flags(error.to_string()))?;
        Ok(Settings { cli, notes })
    }

    /// Parses every command's table in the file at `path` as that command would. Returns the tables' names, each with a
    /// message if the command needs further arguments.
    ///
    /// # Errors
    /// Returns the first error.
    pub fn check(
        path: &Path,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Vec<(String, Option<String>)>, ConfigError> {
        Ok(check_tables(path, variable)?.into_iter().map(|(table, review)| (table, review.missing)).collect())
    }
}

pub(crate) mod fsck {
    pub use crate::fsck::is_data_dir as is_data;
}

pub(crate) mod output {
    pub use crate::output::is_stdout_closed as ended;
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Parser as _;

    use super::cli::{Cli, Command};
    use super::config::read;
    use super::frozen::Released as _;
    use crate::args;

    #[test]
    fn released_commands_convert_without_loss() {
        for line in [
            "grapevine serve --port 1 --peer 127.0.0.1:2 --export out",
            "grapevine peer --port 1 --data-dir data --deploy ci/site=/srv/site",
            "grapevine push site --name web --exclude .git --wait 2m",
            "grapevine way plan.txt",
            "grapevine machines forget web-1",
            "grapevine cluster invite --uses 3",
            "grapevine token create ci --read-only",
        ] {
            let converted: args::Cli = Cli::parse_from(line.split(' ')).into_current();
            assert_eq!(format!("{converted:?}"), format!("{:?}", args::Cli::parse_from(line.split(' '))));
        }
    }

    #[test]
    fn a_setting_without_a_released_field_is_refused() {
        for (line, setting) in [
            ("push site --dry-run", "--dry-run"),
            ("push key.pem --readers role=db", "--readers"),
            ("token create ci --scope web/*", "--scope"),
            ("peer --port 1 --data-dir data --deploy {name='ci/a',path='/a',shared='logs'}", "a deployment"),
            ("cluster label db-1 role=db", "this command"),
        ] {
            let args = || ["grapevine"].into_iter().chain(line.split(' ')).map(OsString::from);
            let message = read(args(), |_name| None).unwrap_err().to_string();
            assert!(message.starts_with(setting) && message.ends_with("only in the grapevine binary"), "{message}");
            assert!(Cli::try_parse_from(args()).is_err(), "{line}");
        }
    }

    #[test]
    fn update_keeps_the_flags_that_are_not_given() {
        let mut cli = Cli::parse_from(["grapevine", "push", "site", "--name", "web"]);
        cli.update_from(["grapevine", "push", "other"]);
        let Command::Push(push) = cli.command else { panic!("expected the push command") };
        assert_eq!((push.path, push.name), ("other".into(), "web".parse().ok()));
    }
}
