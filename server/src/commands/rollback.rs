//! `grapevine rollback`.

use std::io::{self, IsTerminal as _, Write as _};

use anyhow::bail;
use grapevine_client::publish::owner::Access;
use grapevine_control::rollout::rollback::Goal;
use grapevine_control::wire::rollback::RollbackAction;

use crate::args::names::{Rollback, WaitFlags};
use crate::commands::connection::{address, classify};
use crate::commands::names::report;

pub(super) async fn run(Rollback { name, to, from, now, yes, waiting, common }: Rollback) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let goal = from.map(|it| Goal::From(it.0)).or(to.map(|it| Goal::To(it.0))).unwrap_or(Goal::Latest);
    let planned = session.plan_rollback(&name, goal).await.map_err(classify)?;

    let may_ask = !yes && !common.json && io::stdin().is_terminal() && io::stderr().is_terminal();
    if let Some(question) = planned.question().filter(|_| may_ask)
        && !agrees(&question)?
    {
        bail!("nothing was rolled back");
    }

    let published = session.restore(&planned, now).await.map_err(classify)?;
    if !common.json {
        // Standard error may be closed.
        drop(writeln!(io::stderr(), "{}", planned.describe()));
    }

    // The machines are on their way to a later change, which is not this command's.
    let waiting =
        if planned.plan.action == RollbackAction::Past { WaitFlags { wait: None, ..waiting } } else { waiting };
    report(&session, published, Some(planned.plan.to), &waiting, common.json).await
}

/// Anything but yes declines, including the end of the input.
fn agrees(question: &str) -> io::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
