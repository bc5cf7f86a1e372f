//! `grapevine config check`, `completions` and `man`.

use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use clap::{Command, CommandFactory as _};

use crate::args::Cli;
use crate::args::setup::{Check, Completions, Man};
use crate::commands::BadInput;
use crate::config::{self, packaged};
use crate::output::Output;

pub(super) fn check_config(Check { file }: &Check) -> anyhow::Result<()> {
    let path = file.as_deref().unwrap_or(Path::new(packaged::CONFIG_FILE));
    let tables = config::check_tables(path, |name| std::env::var_os(name)).map_err(BadInput::Config)?;
    let mut out = Output::default();
    for (table, config::Review { warnings, missing }) in tables {
        warnings.iter().try_for_each(|warning| writeln!(out, "[{table}] warning: {warning}"))?;
        match missing {
            None => writeln!(out, "[{table}] ok")?,
            Some(message) => writeln!(out, "[{table}] ok, but not enough to run the command: {message}")?,
        }
    }
    Ok(writeln!(out, "{} is valid.", path.display())?)
}

pub(super) fn print_completions(Completions { shell }: &Completions) -> anyhow::Result<()> {
    // The generator panics if it cannot write.
    let mut script = Vec::new();
    clap_complete::generate(*shell, &mut Cli::command(), "grapevine", &mut script);
    Ok(Output::default().write_all(&script)?)
}

pub(super) fn write_man_pages(Man { dir }: &Man) -> anyhow::Result<()> {
    clap_mangen::generate_to(keep_lists(Cli::command()), dir)
        .with_context(|| format!("failed to write the manual pages to {}", dir.display()))
}

/// Indents list items, which roff would otherwise join into one paragraph.
fn keep_lists(mut command: Command) -> Command {
    if let Some(text) = command.get_after_help().map(ToString::to_string) {
        command = command.after_help(text.replace("\n- ", "\n  - "));
    }
    command.mut_subcommands(keep_lists)
}
