//! `grapevine push`, `pull`, `ls`, `rm`, `history`, `diff` and `promote`.

use std::cmp::Reverse;
use std::io::{self, IsTerminal as _, Write as _};

use grapevine_base::hint::Hint;
use grapevine_base::names::Name;
use grapevine_client::operations;
use grapevine_client::publish::error::PublishError;
use grapevine_client::publish::promote::Promotion;
use grapevine_client::publish::pull::Pulled;
use grapevine_client::publish::releases::print_diff;
use grapevine_client::publish::{Session, print};
use grapevine_client::push_request::PushRequest;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::releases::{DiffOut, DryRunReport, PromoteIn};
use grapevine_tree::pack::ScanOptions;
use shared::format::printable;
use shared::wire::accounts::UserRole;
use shared::wire::labels::Labels;
use tracing::warn;

use crate::args::names::{Diff, History, List, Promote, Pull, Remove};
use crate::args::push::Push;
use crate::commands::bad_flag;
use crate::commands::connection::{address, classify, remark, session, stop_signal};
use crate::commands::publication::report_pushed;
use crate::output::Output;

/// Number of operations that `history` prints.
const LISTED_OPERATIONS: usize = 100;

pub(super) async fn push(flags: Push) -> anyhow::Result<()> {
    let Push { path, name, waiting, common, .. } = flags;
    let readers = Some(Labels::union(&flags.readers).map_err(bad_flag)?).filter(|readers| !readers.is_empty());
    let (session, name) = match name {
        Some(name) => address(&common, name).await.map(|(session, name)| (session, Some(name)))?,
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
            keeps_git: flags.keep_git,
        },
        again: flags.again,
        despite_lock: flags.despite_lock,
        is_immediate: flags.now,
        is_rescan: flags.rescan,
        message: flags.message,
        if_version: flags.if_version,
        readers,
        is_public: flags.public,
        keeps_links: flags.keep_links,
    };

    let mut others = Vec::new();
    for (name, path) in flags.with {
        let (session, name) = address(&common, name).await?;
        others.push((session, PushRequest { path, name: Some(name), if_version: None, ..request.clone() }));
    }

    if flags.dry_run {
        let mut previews = Vec::new();
        for (session, request) in [(session, request)].into_iter().chain(others) {
            previews.push(session.preview(request).await.map_err(classify)?);
        }
        return print_previews(previews, common.json);
    }
    let published =
        if others.is_empty() { session.publish(request).await } else { session.publish_set(request, others).await };
    let published = published.map_err(classify)?;
    report_pushed(&session, published, &waiting, common.json).await
}

/// Runs after every name has passed, so that a failure is the only JSON document.
fn print_previews(previews: Vec<(String, DiffOut)>, json: bool) -> anyhow::Result<()> {
    let mut out = Output::default();
    if !json {
        return Ok(previews.iter().try_for_each(|(name, diff)| print_diff(name, diff, false, &mut out))?);
    }

    let mut reports = previews.into_iter().map(|(name, diff)| DryRunReport { name, diff, with: Vec::new() });
    let report = reports.next().map(|first| DryRunReport { with: reports.collect(), ..first });
    Ok(print::json(&report, &mut out)?)
}

pub(super) async fn promote(flags: Promote) -> anyhow::Result<()> {
    let Promote { source, target, message, again, allow_empty, despite_lock, waiting, common, .. } = flags;
    let options = PromoteIn { message, again, allow_empty, despite_lock, ..PromoteIn::default() };
    let prepare = async |source, version, target, if_version| {
        let source = address(&common, source).await?;
        let target = address(&common, target).await?;
        Promotion::prepare(source, version, target, if_version).await.map_err(classify)
    };

    let first = prepare(source, flags.version.map(|version| version.0), target, flags.if_version).await?;
    let mut others = Vec::new();
    for (target, source) in flags.with {
        others.push(prepare(source, None, target, None).await?);
    }

    if flags.dry_run {
        let mut previews = Vec::new();
        for promotion in [&first].into_iter().chain(&others) {
            previews.push(promotion.preview(&options).await.map_err(classify)?);
        }
        return print_previews(previews, common.json);
    }
    let published =
        if others.is_empty() { first.publish(&options).await } else { first.publish_set(&others, &options).await };
    report_pushed(first.session(), published.map_err(classify)?, &waiting, common.json).await
}

pub(super) async fn diff(Diff { name, from, to, common }: Diff) -> anyhow::Result<()> {
    let (session, name) = address(&common, name).await?;
    let [from, to] = [from, to].map(|version| version.map(|version| version.0));
    let diff = session.diff(&name, from, to).await.map_err(classify)?;
    let mut out = Output::default();
    let as_patch = !io::stdout().is_terminal();
    Ok(if common.json {
        print::json(&diff, &mut out)
    } else {
        print_diff(&session.client.spell(&name), &diff, as_patch, &mut out)
    }?)
}

pub(super) async fn pull(Pull { name, dest, version, common }: Pull) -> anyhow::Result<()> {
    let (session, name) = address(&common, name).await?;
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
    let prefix = prefix.as_deref();
    if !all && common.json {
        let files = session.list(prefix).await?;
        let listed: Vec<_> = files.iter().map(|file| deployed.file(file)).collect();
        return Ok(print::json(&listed, &mut out)?);
    }

    let mut may_omit_owner = !all;

    // A viewer and a user with grants work with other people's artifacts. The JSON of those has other fields, so a script
    // must ask for it.
    if !all
        && let me = session.client.me().await?
        && me.role != UserRole::Viewer
        && me.grants.is_empty()
    {
        match session.list_own(&me, prefix).await {
            // As in every command, `ci/si` means the names of `ci` if none of the user's own begins with it.
            Ok(files) if files.is_empty() && prefix.is_some_and(|prefix| prefix.contains('/')) => {
                may_omit_owner = false;
            }
            Ok(files) => {
                print::own_names(&files, &deployed, &mut out).and_then(|()| out.flush())?;
                remark(deployed.exceptions(files.iter().map(|file| file.id.as_str())));
                return Ok(());
            }
            Err(error) if session.client.lacks_user(&error).await => {}
            Err(error) => return Err(error.into()),
        }
    }

    let files = session.list_all(prefix.unwrap_or_default(), may_omit_owner).await?;
    let mut files: Vec<_> = files.into_iter().map(|file| deployed.delivery(file)).collect();
    if common.json {
        files.dedup_by_key(|file| (file.owner_id.clone(), file.filename.clone()));
        return Ok(print::json(&files, &mut out)?);
    }
    print::all_names(&files, &deployed, &mut out).and_then(|()| out.flush())?;
    remark(deployed.exceptions(files.iter().map(|file| file.id.as_str())));
    Ok(())
}

pub(super) async fn remove(Remove { name, force, common }: Remove) -> anyhow::Result<()> {
    let (session, name) = address(&common, name).await?;
    let file = session.remove(&name, force).await.map_err(classify)?;
    let mut out = Output::default();
    Ok(if common.json { print::json(&file, &mut out) } else { print::removed(&file, &mut out) }?)
}

pub(super) async fn history(History { name, common }: History) -> anyhow::Result<()> {
    let session = session(&common)?;
    let histories = histories(&session, name.clone()).await.map_err(classify)?;
    let mut out = Output::default();
    if common.json {
        let mut versions: Vec<_> = histories.iter().flat_map(|(_, versions)| versions).collect();
        if histories.len() > 1 {
            versions.sort_by(|one, other| other.file.updated_at.cmp(&one.file.updated_at));
        }
        return Ok(print::json(&versions, &mut out)?);
    }

    for (index, (name, versions)) in histories.iter().enumerate() {
        if let Some(latest) = versions.first()
            && let Some(version) = session.candidate_version(&latest.file.id).await
        {
            let [status, diff] = ["status", "diff"].map(|command| Hint::client(command).operand(name));
            warn!("v{version} is being rolled out in stages; see {status} and {diff}");
        }
        if histories.len() > 1 {
            writeln!(out, "{}{}:", if index > 0 { "\n" } else { "" }, printable(name))?;
        }
        print::versions(versions, &mut out)?;
    }

    // A service often has the name of its main artifact, and then gets the operations of both.
    let has_names = histories.len() > 1 || session.names_of_service(name.as_str()).await.len() > 1;
    let mut operations = Vec::new();
    if has_names {
        operations = session.client.operations("service", name.as_str(), LISTED_OPERATIONS).await?;
    }
    if let [(_, versions)] = histories.as_slice()
        && let Some(VersionOut { file, .. }) = versions.first()
    {
        let artifact = format!("{}/{}", file.owner_id, file.filename);
        operations.extend(session.client.operations("artifact", &artifact, LISTED_OPERATIONS).await?);
    }
    operations.sort_by_key(|it| Reverse(it.id));
    operations.dedup_by_key(|it| it.id);
    operations.truncate(LISTED_OPERATIONS);

    if !operations.is_empty() {
        writeln!(out)?;
        operations::print_table(&operations, has_names, &mut out)?;
    }
    Ok(())
}

/// Returns the versions of an artifact or, if there is none with this name, those of each artifact of the service.
async fn histories(session: &Session, name: Name) -> Result<Vec<(String, Vec<VersionOut>)>, PublishError> {
    let (owner, bare) = session.clone().address(name.clone()).await?;
    let unknown = match owner.versions(&bare).await {
        Ok(versions) => return Ok(vec![(name.to_string(), versions)]),
        Err(PublishError::Client(error)) if session.client.lacks_user(&error).await => error.into(),
        Err(error) if error.is_bad_input() => error,
        Err(error) => return Err(error),
    };

    let mut histories = Vec::new();
    for name in session.names_of_service(name.as_str()).await {
        let (owner, bare) = session.for_owner_of(name.clone());
        histories.push((name.to_string(), owner.versions(&bare).await?));
    }
    if histories.is_empty() { Err(unknown) } else { Ok(histories) }
}
