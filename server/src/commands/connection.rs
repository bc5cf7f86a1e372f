//! What the client commands share: the connection to a server, the wait, and their handling of signals and bad input.

use std::io::{self, Write as _};

use anyhow::anyhow;
use grapevine_base::hint::Hint;
use grapevine_base::names::Name;
use grapevine_base::shutdown::StopSignals;
use grapevine_client::client::Client;
use grapevine_client::error::ClientError;
use grapevine_client::operations;
use grapevine_client::publish::Session;
use grapevine_client::publish::error::PublishError;
use grapevine_client::wait::operation::Followed;
use grapevine_client::wait::verdict::Verdict;
use grapevine_client::wait::{Subject, Wait};

use crate::args::ServerFlags;
use crate::args::names::NameFlags;
use crate::commands::{BadInput, load_trust_roots};

pub(super) fn client(ServerFlags { url, user, client }: ServerFlags) -> anyhow::Result<Client> {
    if url.has_password() && client.token.is_some() {
        return Err(BadInput::PasswordAndToken.into());
    }
    let trust = load_trust_roots(url.encrypted, &client.authorities)?;
    let endpoint = url.with(client.token, client.proxy);
    if !client.allow_plain_http
        && let Some(receiver) = endpoint.exposes_credentials_to()
    {
        return Err(BadInput::PlainHttp(receiver.clone()).into());
    }
    Ok(Client::new(&endpoint, trust.as_ref(), user.as_ref())?)
}

/// Completes on SIGINT or SIGTERM, which kill the process as usual until this is first polled.
pub(super) async fn stop_signal() {
    match StopSignals::take(false) {
        Ok(mut signals) => signals.asked_to_stop().await,
        Err(_no_handlers) => std::future::pending().await,
    }
}

/// Waits, and shows the progress on standard error. `sequel` says what continues after a signal, if anything does.
pub(super) async fn follow(wait: &Wait, subject: &mut impl Subject, sequel: Option<String>) -> anyhow::Result<()> {
    tokio::select! {
        // The signal handlers must be installed before the first line is shown.
        biased;
        () = stop_signal(), if sequel.is_some() => Err(anyhow!(sequel.unwrap_or_default()).context(Verdict::Interrupted)),
        verdict = wait.follow(subject) => Ok(verdict??),
    }
}

/// Like [`follow`], for an operation. Says how to follow one that continues.
pub(super) async fn follow_operation(wait: &Wait, followed: &mut Followed) -> anyhow::Result<()> {
    let operation = &followed.out.operation;
    let hint = operations::follow_hint(followed.id);
    let sequel =
        match operation.subject.as_ref().filter(|_| operation.is_open_rollout()).and_then(|it| it.name.split_once('/'))
        {
            Some((owner, name)) => rollout_continues(owner, name),
            None => format!("the operation continues; follow it with {hint}"),
        };

    let verdict = follow(wait, followed, Some(sequel)).await;
    if matches!(verdict_in(&verdict), Some(Verdict::TimedOut | Verdict::Paused | Verdict::Stalled)) {
        remark([format!("the operation continues; follow it with {hint}")]);
    }
    verdict
}

pub(super) fn rollout_continues(owner: &str, name: &str) -> String {
    format!("the rollout continues, and {} ends it", Hint::for_name("rollout abort", owner, name))
}

/// Returns `None` after a success, and after an error that says nothing about the subject of the wait.
pub(super) fn verdict_in(result: &anyhow::Result<()>) -> Option<Verdict> {
    result.as_ref().err()?.downcast_ref().copied()
}

/// Prints lines that add to a result. Scripts read standard output, so these go to standard error.
pub(super) fn remark(lines: impl IntoIterator<Item = String>) {
    // Standard error may be closed.
    lines.into_iter().for_each(|line| drop(writeln!(io::stderr(), "{line}")));
}

pub(super) fn session(flags: &NameFlags) -> anyhow::Result<Session> {
    Ok(Session { client: client(flags.server.clone())?.retrying_for(flags.retry_for) })
}

pub(super) async fn address(flags: &NameFlags, name: Name) -> anyhow::Result<(Session, Name)> {
    session(flags)?.address(name).await.map_err(classify)
}

pub(super) fn classify(error: PublishError) -> anyhow::Error {
    if error.is_bad_input() { BadInput::Publish(error).into() } else { error.into() }
}

/// Marks an unknown or ambiguous name as a usage error.
pub(super) fn classify_lookup(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Unresolved(_) => BadInput::Unresolved(error.to_string()).into(),
        error => error.into(),
    }
}

/// Marks an unknown machine or service, and an order that it cannot obey, as a usage error.
pub(super) fn classify_order(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Unresolved(_) => BadInput::Unresolved(error.to_string()).into(),
        error => classify(error.into()),
    }
}
