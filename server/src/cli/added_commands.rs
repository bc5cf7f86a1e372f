//! The commands that the released [`super::Command`] has no variant for. Internal.

use clap::Subcommand;
use shared::wire::policy::Policy;

use crate::cli::names::NameFlags;
use crate::cli::releases::{DiffFlags, PromoteFlags};
use crate::cli::stages::{Control, PolicyFlags};

#[derive(Debug, Subcommand)]
pub enum AddedCommand {
    /// Show the paths, modes and lines that differ between two versions of a name.
    #[command(after_help = "Lists up to 1,000 changes, with the lines of text files of up to 128 KiB.\n\n\
        Examples:\n  grapevine diff web/nginx\n  grapevine diff web/nginx 4 7")]
    Diff(DiffFlags),
    /// Publish a version's content under another name, without an upload. Obeys that name's policy. Exit statuses are
    /// those of `push`.
    #[command(after_help = "Examples:\n  grapevine promote staging/app prod/app --wait 30m\n  \
        grapevine promote staging/app prod/app --version 7")]
    Promote(PromoteFlags),
    /// Show, set or clear the policy that rolls a name's new content out in stages.
    #[command(
        after_help = "Without flags, shows the policy. Flags change only what they name. A new policy starts from \
        `--stages 1,100% --max-parallel 1 --max-failures 0 --soak 10s`.\n\n\
        Examples:\n  \
        grapevine policy web/nginx --stages 1,25%,100% --max-parallel 3 --soak 2m\n  \
        grapevine policy web/nginx --clear"
    )]
    Policy(PolicyFlags),
    /// Pause, resume or abort a name's staged rollout.
    #[command(
        subcommand,
        after_help = "`grapevine status NAME` shows the rollout.\n\nExamples:\n  grapevine rollout resume web/nginx"
    )]
    Rollout(Control),
}

impl AddedCommand {
    pub(crate) fn common(&mut self) -> &mut NameFlags {
        match self {
            Self::Diff(flags) => &mut flags.common,
            Self::Promote(flags) => &mut flags.common,
            Self::Policy(flags) => &mut flags.common,
            Self::Rollout(Control::Pause(flags) | Control::Resume(flags) | Control::Abort(flags)) => &mut flags.common,
        }
    }

    pub(crate) fn contradiction(&self) -> Option<String> {
        match self {
            Self::Promote(flags) => flags.waiting.validation_error(),
            Self::Policy(flags) if flags.clear && flags.has_changes() => {
                Some("--clear cannot be combined with flags that set the policy".to_owned())
            }
            Self::Policy(flags) => flags.applied_to(Policy::default()).validated().err().map(|error| error.to_string()),
            Self::Diff(_) | Self::Rollout(_) => None,
        }
    }
}

pub(super) fn commands() -> Vec<clap::Command> {
    AddedCommand::augment_subcommands(clap::Command::default()).get_subcommands().cloned().collect()
}
