//! `grapevine rollback`.

use std::io::{self, IsTerminal as _, Write as _};

use anyhow::{anyhow, bail};
use grapevine_client::facts;
use grapevine_control::rollout::rollback::Goal;
use grapevine_control::wire::rollback::RollbackAction;

use crate::args::names::Rollback;
use crate::commands::connection::{address, classify, remark};
use crate::commands::publication::{print_unwaited, report};

pub(super) async fn run(Rollback { name, to, from, now, yes, waiting, common }: Rollback) -> anyhow::Result<()> {
    let (session, name) = address(&common, name).await?;
    let goal = from.or(to.map(|it| Goal::To(it.0))).unwrap_or(Goal::Latest);
    let planned = session.plan_rollback(&name, goal).await.map_err(classify)?;

    if let Some(question) = planned.question().filter(|_| !yes) {
        if common.json || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(classify(planned.undecided()));
        }
        if !agrees(&question)? {
            bail!("nothing was rolled back");
        }
    }

    let published = session.restore(&planned, now).await.map_err(classify)?;
    if !common.json {
        remark([planned.describe(published.changed)]);
    }

    let restored = Some(planned.plan.to);
    // The machines are on their way to a later change, which is not this command's.
    if planned.plan.action == RollbackAction::Past {
        return print_unwaited(published, restored, common.json);
    }
    if planned.is_finished()
        && let Some(facts) = session.facts(&planned).await.map_err(classify)?
    {
        print_unwaited(published, restored, common.json)?;
        remark((!common.json).then(|| facts::health(&session.client.spell(&name), &facts)));
        return if facts.is_serving() { Ok(()) } else { Err(anyhow!(planned.remedy(&facts))) };
    }
    report(&session, published, restored, &waiting, common.json).await
}

/// Anything but yes declines, including the end of the input.
fn agrees(question: &str) -> io::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
