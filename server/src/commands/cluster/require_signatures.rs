//! `grapevine cluster require-signatures`: turns enforcement on.

use std::io::Write as _;

use grapevine_net::pki::{self, admin};

use crate::args::cluster::RequireSignatures;
use crate::commands::BadInput;
use crate::commands::cluster::members::note_if_stopped;
use crate::output::Output;

pub(super) fn run(RequireSignatures { force: _, directory }: &RequireSignatures) -> anyhow::Result<()> {
    let dir = &directory.data_dir;
    let was_required = pki::requires_signatures(dir).map_err(BadInput::from)?;
    admin::require_signatures(dir).map_err(BadInput::from)?;
    writeln!(Output::default(), "Signatures are {} required.", if was_required { "already" } else { "now" })?;
    if was_required { Ok(()) } else { note_if_stopped(dir) }
}
