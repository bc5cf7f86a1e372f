//! `grapevine push`, `pull`, `ls`, `rm`, `history`, `diff`, `promote` and `rollback`.

use std::io::{self, IsTerminal as _, Write as _};

use grapevine_base::names::Name;
use grapevine_client::client::routes::RolloutQuery;
use grapevine_client::publish::owner::Access;
use grapevine_client::publish::pull::Pulled;
use grapevine_client::publish::releases::print_diff;
use grapevine_client::publish::rollout::Quorum;
use grapevine_client::publish::{Session, print};
use grapevine_client::push_request::PushRequest;
use grapevine_client::rollout::Staged;
use grapevine_client::status::Incomplete;
use grapevine_tree::pack::ScanOptions;
use shared::wire::labels::Labels;
use shared::wire::names::{PublishOut, PushReport};
use shared::wire::releases::DiffOut;
use shared::wire::rollout::{StagesOut, StagesState, WithStages};
use tokio::time::Instant;
use tracing::warn;

use crate::args::names::{Diff, History, List, Promote, Pull, Remove, Rollback, WaitFlags};
use crate::args::push::Push;
use crate::commands::bad_flag;
use crate::commands::connection::{address, classify, session, stop_signal};
use crate::commands::rollout::{RolloutError, follow, verdict};
use crate::output::Output;

pub(super) async fn push(flags: Push) -> anyhow::Result<()> {
    let Push { path, name, waiting, common, .. } = flags;
    let readers = Some(Labels::union(&flags.readers).map_err(bad_flag)?).filter(|readers| !readers.is_empty());
    let (session, name) = match name {
        Some(name) => address(&common, name, Access::Publish).await.map(|(session, name)| (session, Some(name)))?,
        None => (session(&common)?, None),
    };
    let request = PushRequest {
        path,
        name,
        allow_empty: flags.allow_empty,
        allow_kind_change: flags.allow_kind_change,
        scan: ScanOptions {
            excludes: flags.exclude,
            exclude_from: flags.exclude_from,
            follow_links: flags.follow_links,
        },
        is_immediate: flags.now,
        is_rescan: flags.rescan,
        message: flags.message,
        if_version: flags.if_version,
        readers,
        empty_readers: flags.empty_readers,
    };
    if flags.dry_run {
        let (name, diff) = session.preview(request).await.map_err(classify)?;
        return show_diff(&name, &diff, false, common.json);
    }
    let published = session.publish(request).await.map_err(classify)?;
    report_either(&session, published, waiting, common.json).await
}

pub(super) async fn promote(flags: Promote) -> anyhow::Result<()> {
    let Promote { source, target, version, message, waiting, common } = flags;
    let given = source.to_string();
    let (reader, source) = address(&common, source, Access::Existing).await?;
    // If the source names its owner, a target with the same beginning is that owner's too, even if it is new.
    let owner = given.strip_suffix(source.as_str()).filter(|owner| !owner.is_empty());
    let (session, target) = match owner.and_then(|owner| target.as_str().strip_prefix(owner)?.parse().ok()) {
        Some(bare) => (reader.clone(), bare),
        None => address(&common, target, Access::Publish).await?,
    };
    let promoted = session.promote((&reader, &source), &target, version.map(|version| version.0), message).await;
    report_either(&session, promoted.map_err(classify)?, waiting, common.json).await
}

pub(super) async fn diff(Diff { name, from, to, common }: Diff) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let [from, to] = [from, to].map(|version| version.map(|version| version.0));
    let diff = session.diff(&name, from, to).await.map_err(classify)?;
    show_diff(&name, &diff, !io::stdout().is_terminal(), common.json)
}

fn show_diff(name: &Name, diff: &DiffOut, as_patch: bool, json: bool) -> anyhow::Result<()> {
    let mut out = Output::default();
    Ok(if json { print::json(diff, &mut out) } else { print_diff(name, diff, as_patch, &mut out) }?)
}

/// Prints a version or the staged rollout that has begun instead.
async fn report_either(
    session: &Session,
    WithStages { report: published, stages }: WithStages<PublishOut>,
    waiting: WaitFlags,
    json: bool,
) -> anyhow::Result<()> {
    if !json && let Some(page) = session.page(&published.file).await {
        // Standard error may be closed.
        drop(writeln!(io::stderr(), "dashboard: {page}"));
    }
    match stages.map(|stages| Staged::of_push(&published.file, stages)) {
        Some(staged) => report_staged(session, published, staged, waiting, json).await,
        None => report(session, published, None, &waiting, json).await,
    }
}

/// Prints a staged rollout. With a wait, follows it, and then the version that it becomes.
async fn report_staged(
    session: &Session,
    mut published: PublishOut,
    mut staged: Staged,
    waiting: WaitFlags,
    json: bool,
) -> anyhow::Result<()> {
    if let Some(note) = staged.unstaged() {
        warn!("{note}");
    }
    let is_open = matches!(staged.stages.state, StagesState::Running | StagesState::Paused);
    if is_open && waiting.wait.is_none() && !json {
        let name = shared::format::printable(&published.file.filename);
        // Standard error may be closed.
        drop(writeln!(io::stderr(), "started a staged rollout; follow it with `grapevine status {name} --wait 1h`"));
    }
    let started = Instant::now();
    let followed = follow(&mut staged, &session.client, waiting.wait).await;
    // A retry may find its rollout aborted, even without a wait.
    let is_judged = waiting.wait.is_some() || staged.stages.state == StagesState::Aborted;
    let verdict = followed.err().or_else(|| if is_judged { verdict(&staged, true) } else { None });
    if let Some(wait) = waiting.wait.filter(|_| verdict.is_none()) {
        published.file.version = staged.stages.version;
        let waiting = WaitFlags { wait: Some(wait.saturating_sub(started.elapsed())), ..waiting };
        return wait_and_report(session, published, Some(staged.stages), &waiting, json).await;
    }
    let machines = if waiting.wait.is_some() { staged.machines(&session.client).await.ok() } else { None };
    let mut out = Output::default();
    let printed = if json {
        print::json(
            &WithStages { report: PushReport { published, wait: machines }, stages: Some(staged.stages) },
            &mut out,
        )
    } else {
        staged.print(machines.as_ref(), &mut out)
    };
    verdict.map_or_else(|| Ok(printed?), Err)
}

pub(super) async fn roll_back(Rollback { name, to, now, waiting, common }: Rollback) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let (published, restored) = session.restore(&name, to.map(|version| version.0), now).await.map_err(classify)?;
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
    let Some(limit) = waiting.wait else {
        return Ok(if json {
            print::json(&PushReport { published, wait: None }, &mut out)
        } else {
            print::published(&published, restored, &mut out)
        }?);
    };
    // Standard error may be closed.
    drop(print::published(&published, restored, &mut io::stderr()));
    let started = Instant::now();
    if !published.changed
        && let Some(mut staged) = Staged::withdrawn_by(&session.client, &published.file, limit).await?
    {
        warn!("ended the staged rollout; waiting for its machines to return to v{}", published.file.version);
        if !staged.await_reverts(&session.client, limit, waiting.min.is_some()).await? {
            if let Some(line) = staged.not_reverted() {
                let name = shared::format::printable(&published.file.filename);
                warn!("{line}; to keep waiting, run `grapevine status {name} --wait`");
            }
            return Err(Incomplete::TimedOut.into());
        }
    }
    let waiting = WaitFlags { wait: Some(limit.saturating_sub(started.elapsed())), ..*waiting };
    wait_and_report(session, published, None, &waiting, json).await
}

/// Waits for the machines to have a version. `stages` is the rollout that promoted it.
async fn wait_and_report(
    session: &Session,
    published: PublishOut,
    stages: Option<StagesOut>,
    waiting: &WaitFlags,
    json: bool,
) -> anyhow::Result<()> {
    let mut out = Output::default();
    let query = RolloutQuery { version: None, wait: waiting.wait, accept_legacy: waiting.accept_legacy };
    let quorum = waiting.min.unwrap_or(Quorum::ALL);
    let waited = tokio::select! {
        waited = session.wait(&published.file, query, quorum) => waited.map_err(anyhow::Error::from),
        // The wait for the stages has taken over the signals.
        () = stop_signal(), if stages.is_some() => Err(RolloutError::Interrupted.into()),
    };
    let rollout =
        match waited {
            Ok(rollout) => rollout,
            Err(error) => {
                // A script still needs the version that was published.
                drop(json.then(|| {
                    print::json(&WithStages { report: PushReport { published, wait: None }, stages }, &mut out)
                }));
                return Err(error);
            }
        };
    let verdict = quorum.verdict(&rollout).map(|incomplete| match quorum.shortfall(&rollout.counts) {
        Some(shortfall) if incomplete == Incomplete::TimedOut => anyhow::Error::from(shortfall),
        _ => incomplete.into(),
    });
    if rollout.counts.failed > 0 && rollout.counts.done == 0 && rollout.version > 1 && !rollout.superseded {
        let name = shared::format::printable(&rollout.filename);
        let prevention = match session.client.policy(&rollout.id).await {
            Ok(None) => {
                format!(". With `grapevine policy {name} --stages 1`, a push whose deployment fails is not published")
            }
            Ok(Some(_)) | Err(_) => String::new(),
        };
        let version = rollout.version;
        warn!(
            "v{version} is still the latest version, so new machines will get it: run `grapevine rollback {name}`{prevention}"
        );
    }
    let printed = if json {
        let mut published = published;
        published.file.rollout = Some(rollout.counts);
        published.file.peers_reached = Some(rollout.counts.reached);
        published.file.peers_holding = Some(rollout.counts.holding);
        print::json(&WithStages { report: PushReport { published, wait: Some(rollout) }, stages }, &mut out)
    } else {
        print::rollout(&rollout, &mut out)
    };
    // A closed pipe normally means status 0, which must not hide an incomplete rollout.
    verdict.map_or_else(|| Ok(printed?), Err)
}

pub(super) async fn pull(Pull { name, dest, version, common }: Pull) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let pulled = session.fetch(&name, version.map(|version| version.0), dest, stop_signal()).await;
    let mut out = Output::default();
    Ok(match pulled.map_err(classify)? {
        (_, Pulled::Stream(mut content)) => io::copy(&mut content, &mut out).and_then(|_bytes| out.flush()),
        (file, Pulled::Saved(_)) if common.json => print::json(&file, &mut out),
        (file, Pulled::Saved(path)) => print::pulled(&file, &path, &mut out),
    }?)
}

pub(super) async fn list(List { prefix, all, common }: List) -> anyhow::Result<()> {
    let mut out = Output::default();
    let session = session(&common)?;
    let deployed = session.deployed(all).await?;
    if all {
        let files = session.list_all(prefix.as_deref().unwrap_or_default()).await?;
        let listed = deployed.listed(&files, |file| &file.id);
        return Ok(if common.json {
            print::json(&listed, &mut out)
        } else {
            print::all_names(&files, &deployed, &mut out)
        }?);
    }
    let files = session.list(prefix.as_deref()).await?;
    let listed = deployed.listed(&files, |file| &file.id);
    Ok(if common.json { print::json(&listed, &mut out) } else { print::own_names(&files, &deployed, &mut out) }?)
}

pub(super) async fn remove(Remove { name, common }: Remove) -> anyhow::Result<()> {
    let (session, name) = address(&common, name, Access::Existing).await?;
    let file = session.remove(&name).await.map_err(classify)?;
    let mut out = Output::default();
    Ok(if common.json { print::json(&file, &mut out) } else { print::removed(&file, &mut out) }?)
}

pub(super) async fn history(History { name, common }: History) -> anyhow::Result<()> {
    let session = session(&common)?;
    let versions = session.clone().versions(name).await.map_err(classify)?;
    if let Some(latest) = versions.first().filter(|_| !common.json)
        && let Some(version) = session.candidate_version(&latest.file.id).await
    {
        warn!("v{version} is being rolled out in stages; see `grapevine status` and `grapevine diff`");
    }
    let mut out = Output::default();
    Ok(if common.json { print::json(&versions, &mut out) } else { print::versions(&versions, &mut out) }?)
}
