//! The arguments of `grapevine cluster label`. Internal.

use clap::{ArgMatches, Args, Command};
use shared::wire::labels::Labels;

use crate::cli::cluster::DataDirFlag;

const LABEL_COMMAND: &str = "label";

#[derive(Debug, Args)]
pub struct AddLabels {
    /// Name from `cluster members` or `machines`, machine ID, or a unique ID prefix of at least 6 characters.
    #[arg(env = "GRAPEVINE_CLUSTER_MACHINE")]
    pub machine: String,
    /// Labels to add, separated by commas.
    #[arg(value_name = "KEY=VALUE", env = "GRAPEVINE_CLUSTER_LABELS")]
    pub labels: Labels,
    #[command(flatten)]
    pub directory: DataDirFlag,
}

impl AddLabels {
    /// Returns the command, which the released [`super::cluster::Cluster`] has no variant for.
    pub(super) fn command() -> Command {
        let about = "Add labels to a member. Removing one takes `cluster revoke` and a new invitation";
        let examples = "Examples:\n  grapevine cluster label db-3 role=db,env=prod";
        Self::augment_args(Command::new(LABEL_COMMAND)).about(about).long_about(None).after_help(examples)
    }

    /// Returns the command's own matches if the command line selects it.
    pub(crate) fn selected(matches: &ArgMatches) -> Option<&ArgMatches> {
        matches.subcommand_matches("cluster")?.subcommand_matches(LABEL_COMMAND)
    }
}
