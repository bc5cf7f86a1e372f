//! The `grapevine` binary: loads the configuration, runs a command and maps its result to an exit status.

use std::io::Write;
use std::process::ExitCode;

use grapevine_base::error_chain::explain;
use grapevine_client::status::Incomplete;
use server::config::{self, ConfigError, Settings};
use server::{commands, logging, output};
use tracing::info;

/// Exit status for usage and configuration errors.
const BAD_INPUT: u8 = 2;

fn main() -> ExitCode {
    let Settings { cli, notes } = match config::read(std::env::args_os(), |name| std::env::var_os(name)) {
        Ok(settings) => settings,
        Err(ConfigError::Help(error)) => {
            // clap chooses stdout or stderr. Ignore write errors: the terminal may be closed.
            drop(error.print());
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(BAD_INPUT));
        }
        Err(error) => return fail(&error.into(), BAD_INPUT),
    };
    logging::start(cli.log_format, std::env::var_os("NO_COLOR").as_deref(), commands::log_output(&cli.command));
    for note in notes {
        info!("{note}");
    }
    match commands::run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if output::is_stdout_closed(&error) => ExitCode::SUCCESS,
        Err(error) if error.is::<commands::BadInput>() => fail(&error, BAD_INPUT),
        Err(error) => fail(&error, error.downcast_ref().copied().map_or(1, Incomplete::exit_status)),
    }
}

/// Prints a one-line error to standard error, regardless of the log filter.
fn fail(error: &anyhow::Error, code: u8) -> ExitCode {
    // Standard error may already be closed.
    drop(writeln!(std::io::stderr(), "grapevine: error: {}", explain(error.as_ref())));
    ExitCode::from(code)
}
