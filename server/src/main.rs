//! The `grapevine` binary: loads the configuration, runs a command and maps its result to an exit status.

use std::io::Write;
use std::process::ExitCode;

use grapevine_base::error_chain::explain;
use grapevine_base::secret;
use grapevine_client::publish::error::PublishError;
use grapevine_client::wait::verdict::Verdict;
use grapevine_deploy::hook::environment::withhold_storage_credentials;
use server::commands::BadInput;
use server::commands::once::OnceError;
use server::config::{self, ConfigError, Invocation};
use server::{commands, init, logging, output};
use tracing::{info, warn};

/// The allocators of static C libraries map and unmap every large buffer, which slows transfers down. That of glibc keeps
/// each thread's peak, which adds up on a peer that unpacks large trees.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit status for usage and configuration errors.
const BAD_INPUT: u8 = 2;

fn main() -> ExitCode {
    if rustix::process::getpid().is_init() {
        match init::run() {
            Ok(status) => return status,
            Err(error) => {
                drop(writeln!(std::io::stderr(), "grapevine: warning: cannot reap orphans as PID 1: {error}"));
            }
        }
    }
    let Invocation { cli, notes, warnings, is_json, hints, has_shared_storage } = match config::load_at_start() {
        Ok(invocation) => invocation,
        Err(ConfigError::Help(error)) => {
            // clap chooses stdout or stderr. Ignore write errors: the terminal may be closed.
            drop(error.print());
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(BAD_INPUT));
        }
        Err(error) => return fail(&error.into(), BAD_INPUT, std::env::args_os().any(|arg| arg == "--json")),
    };
    hints.install();
    if has_shared_storage {
        withhold_storage_credentials();
    }
    logging::start(cli.log_format, std::env::var_os("NO_COLOR").as_deref(), cli.command.log_output());
    for note in notes {
        info!("{note}");
    }
    for warning in warnings {
        warn!("{warning}");
    }
    match commands::execute(cli.command, cli.config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if output::is_stdout_closed(&error) => ExitCode::SUCCESS,
        Err(error) => fail(&error, exit_status(&error), is_json),
    }
}

fn exit_status(error: &anyhow::Error) -> u8 {
    // The address may appear later in the boot, and a service manager does not retry after bad input.
    if error.is::<BadInput>() && !error.chain().filter_map(|cause| cause.downcast_ref()).any(is_address_missing) {
        return BAD_INPUT;
    }
    let of_wait = error.downcast_ref().copied().map(Verdict::exit_status);
    of_wait.or(error.downcast_ref().map(OnceError::exit_status)).unwrap_or(1)
}

fn is_address_missing(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::AddrNotAvailable
}

/// Prints a one-line error to standard error, regardless of the log filter.
fn fail(error: &anyhow::Error, code: u8, is_json: bool) -> ExitCode {
    // Errors quote their input, and any argument may be a misplaced secret.
    let args: Vec<_> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let message = secret::redact_with_args(&explain(error.as_ref()), &args);
    // Standard error may already be closed.
    drop(writeln!(std::io::stderr(), "grapevine: error: {message}"));
    if is_json {
        let refusal = match (error.downcast_ref(), error.downcast_ref()) {
            (Some(BadInput::Publish(PublishError::Client(cause))), _) | (_, Some(PublishError::Client(cause))) => {
                Some(cause)
            }
            _ => error.downcast_ref(),
        };
        output::print_problem(refusal, message, code == BAD_INPUT);
    }
    ExitCode::from(code)
}
