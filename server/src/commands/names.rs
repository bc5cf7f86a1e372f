//! `grapevine push`, `pull`, `ls`, `rm`, `history` and `rollback`.

use std::io::{self, Write as _};

use grapevine_base::names::Name;
use grapevine_client::client::routes::RolloutQuery;
use grapevine_client::publish::error::PublishError;
use grapevine_client::publish::owner::Access;
use grapevine_client::publish::pull::Pulled;
use grapevine_client::publish::push::PushOptions;
use grapevine_client::publish::rollout::Quorum;
use grapevine_client::publish::{Session, print};
use grapevine_client::status::Incomplete;
use grapevine_tree::pack::ScanOptions;
use shared::wire::names::{PublishOut, PushReport};

use crate::cli::names::{History, List, NameFlags, Pull, Push, Remove, Rollback, SourceFlags, WaitFlags};
use crate::commands::BadInput;
use crate::commands::client::{client, stop_signal};
use crate::output::Output;

pub(super) async fn push(flags: Push, SourceFlags { exclude_from, follow_links }: SourceFlags) -> anyhow::Result<()> {
    let Push { path, name, exclude, allow_empty, allow_kind_change, waiting, common } = flags;
    let (session, name) = match name {
        Some(name) => address(&common, name, Access::Publish).await.map(|(session, name)| (session, Some(name)))?,
        None => (session(&common)?, None),
    };
    let options = PushOptions { path, name, excludes: exclude, allow_empty, allow_kind_change };
    let published = session.push_with(options, ScanOptions { exclude_from, follow_links }).await.map_err(classify)?;
    report(&session, published, None, &waiting, common.json).await
}

pub(super) async fn roll_back(Rollback { name, to, waiting, common }: Rollback) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let (published, restored) = session.roll_back(&name, to.map(|version| version.0)).await.map_err(classify)?;
    report(&session, published, Some(restored), &waiting, common.json).await
}

/// Prints a published version, after waiting for its rollout if requested.
async fn report(
    session: &Session,
    published: PublishOut,
    restored: Option<u64>,
    waiting: &WaitFlags,
    json: bool,
) -> anyhow::Result<()> {
    let mut out = Output::default();
    if waiting.wait.is_none() {
        return Ok(if json {
            print::json(&PushReport { published, wait: None }, &mut out)
        } else {
            print::published(&published, restored, &mut out)
        }?);
    }
    // Standard error may be closed.
    drop(print::published(&published, restored, &mut io::stderr()));
    let query = RolloutQuery { version: None, wait: waiting.wait, accept_legacy: waiting.accept_legacy };
    let quorum = waiting.min.unwrap_or(Quorum::ALL);
    let rollout = match session.wait(&published.file, query, quorum).await {
        Ok(rollout) => rollout,
        Err(error) => {
            // A script still needs the version that was published.
            drop(json.then(|| print::json(&PushReport { published, wait: None }, &mut out)));
            return Err(error.into());
        }
    };
    let verdict = quorum.verdict(&rollout).map(|incomplete| match quorum.shortfall(&rollout.counts) {
        Some(shortfall) if incomplete == Incomplete::TimedOut => anyhow::Error::from(shortfall),
        _ => incomplete.into(),
    });
    let printed = if json {
        let mut published = published;
        published.file.rollout = Some(rollout.counts);
        published.file.peers_reached = Some(rollout.counts.reached);
        published.file.peers_holding = Some(rollout.counts.holding);
        print::json(&PushReport { published, wait: Some(rollout) }, &mut out)
    } else {
        print::rollout(&rollout, &mut out)
    };
    // A closed pipe normally means status 0, which must not hide an incomplete rollout.
    verdict.map_or_else(|| Ok(printed?), Err)
}

pub(super) async fn pull(Pull { name, dest, version, common }: Pull) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let pulled = session.pull_until(&name, version.map(|version| version.0), dest, stop_signal()).await;
    let mut out = Output::default();
    Ok(match pulled.map_err(classify)? {
        (_, Pulled::Stream(mut content)) => io::copy(&mut content, &mut out).and_then(|_bytes| out.flush()),
        (file, Pulled::Saved(_)) if common.json => print::json(&file, &mut out),
        (file, Pulled::Saved(path)) => print::pulled(&file, &path, &mut out),
    }?)
}

pub(super) async fn list(List { prefix, common }: List) -> anyhow::Result<()> {
    let files = session(&common)?.list(prefix.as_deref()).await?;
    let mut out = Output::default();
    Ok(if common.json { print::json(&files, &mut out) } else { print::names(&files, &mut out) }?)
}

pub(super) async fn remove(Remove { name, common }: Remove) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let file = session.remove(&name).await.map_err(classify)?;
    let mut out = Output::default();
    Ok(if common.json { print::json(&file, &mut out) } else { print::removed(&file, &mut out) }?)
}

pub(super) async fn history(History { name, common }: History) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let versions = session.versions(&name).await.map_err(classify)?;
    let mut out = Output::default();
    Ok(if common.json { print::json(&versions, &mut out) } else { print::versions(&versions, &mut out) }?)
}

fn session(flags: &NameFlags) -> anyhow::Result<Session> {
    Ok(Session { client: client(flags.server.clone())?, retry_for: flags.retry_for })
}

async fn address(flags: &NameFlags, name: Name, access: Access) -> anyhow::Result<(Session, Name)> {
    session(flags)?.address(name, access).await.map_err(classify)
}

fn classify(error: PublishError) -> anyhow::Error {
    if error.is_bad_input() { BadInput::Publish(error).into() } else { error.into() }
}
