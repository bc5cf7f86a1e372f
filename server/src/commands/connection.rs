//! What the client commands share: the connection to a server, and their handling of signals and bad input.

use std::io::{self, Write as _};

use anyhow::anyhow;
use grapevine_base::hint::Hint;
use grapevine_base::names::Name;
use grapevine_base::shutdown::StopSignals;
use grapevine_client::client::Client;
use grapevine_client::error::ClientError;
use grapevine_client::publish::Session;
use grapevine_client::publish::error::PublishError;
use grapevine_client::publish::owner::Access;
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

/// Waits, and shows a rollout's progress on standard error. A signal during a rollout says that the rollout continues.
pub(super) async fn follow(wait: &Wait, subject: &mut Subject) -> anyhow::Result<()> {
    let is_staged = subject.delivery.stages.is_some();
    let abort = Hint::for_name("rollout abort", &subject.delivery.owner_id, &subject.delivery.filename);
    tokio::select! {
        // The signal handlers must be installed before the first line is shown.
        biased;
        () = stop_signal(), if is_staged => {
            Err(anyhow!("the rollout continues, and {abort} ends it").context(Verdict::Interrupted))
        }
        followed = wait.follow(subject) => Ok(followed?),
    }
}

/// Prints lines that add to a result. Scripts read standard output, so these go to standard error.
pub(super) fn remark(lines: impl IntoIterator<Item = String>) {
    // Standard error may be closed.
    lines.into_iter().for_each(|line| drop(writeln!(io::stderr(), "{line}")));
}

pub(super) fn session(flags: &NameFlags) -> anyhow::Result<Session> {
    Ok(Session { client: client(flags.server.clone())?.retrying_for(flags.retry_for) })
}

pub(super) async fn address(flags: &NameFlags, name: Name, access: Access) -> anyhow::Result<(Session, Name)> {
    session(flags)?.address(name, access).await.map_err(classify)
}

pub(super) fn classify(error: PublishError) -> anyhow::Error {
    if error.is_bad_input() { BadInput::Publish(error).into() } else { error.into() }
}

/// Marks an unknown machine or service, and an order that it cannot obey, as a usage error.
pub(super) fn classify_order(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Unresolved(_) => BadInput::Unresolved(error.to_string()).into(),
        error => classify(error.into()),
    }
}
