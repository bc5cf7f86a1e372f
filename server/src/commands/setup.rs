//! `grapevine config check`, `completions` and `man`.

use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use clap::{Command, CommandFactory as _};
use grapevine_deploy::deploy::definitions::Definitions;
use grapevine_deploy::deploy::deployment::{Deployment, deployments};
use grapevine_deploy::deploy::shared_paths::SharedPath;
use shared::format::{counted, printable};
use shared::wire::labels::Labels;

use crate::args::Cli;
use crate::args::setup::{Check, Completions, Man};
use crate::commands::{BadInput, bad_flag};
use crate::config::{self, ConfigError, fleet, packaged};
use crate::output::Output;

pub(super) fn check_config(Check { file, label }: &Check) -> anyhow::Result<()> {
    let path = file.as_deref().unwrap_or(Path::new(packaged::CONFIG_FILE));
    if path.is_dir() {
        return check_fleet(path, &Labels::union(label).map_err(bad_flag)?);
    }
    if !label.is_empty() {
        let problem = if path.exists() { "is not a directory" } else { "does not exist" };
        return Err(bad_flag(format!("--label needs a fleet configuration, but {} {problem}", path.display())));
    }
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

fn check_fleet(dir: &Path, labels: &Labels) -> anyhow::Result<()> {
    let Definitions { services, mut problems } = fleet::read(dir, labels, Vec::new());
    problems.extend(fleet::find_misplaced(dir));
    problems.dedup();
    if !problems.is_empty() {
        return Err(BadInput::Config(ConfigError::Flags(printable(&problems.join("; ")))).into());
    }
    let mut out = Output::default();
    for Deployment { service, artifact } in deployments(&services) {
        let after: Vec<_> = artifact.after.iter().map(|name| format!(", after {name}")).collect();
        let canary = if service.is_canary { ", as a canary" } else { "" };
        let path = artifact.path.display();
        let removed = if service.removal.is_some() { "removed " } else { "" };
        let named = service.name.as_ref().map_or_default(|name| format!("service {name}: "));
        let line = format!("{}: {removed}{named}{} at {path}{}{canary}", service.source, artifact.name, after.concat());
        writeln!(out, "{}", printable(&line))?;
        for warning in artifact.shared.iter().filter_map(SharedPath::mistake) {
            writeln!(out, "{}", printable(&format!("{}: warning: {warning}", service.source)))?;
        }
    }
    let machine = if labels.is_empty() { "without labels".to_owned() } else { format!("with {labels}") };
    let count = counted(deployments(&services).filter(|it| it.removal().is_none()).count() as u64, "deployment");
    Ok(writeln!(out, "{} is valid: a machine {machine} gets {count}.", dir.display())?)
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
