//! The commands that connect to a running server.

use grapevine_base::shutdown::{StopSignals, Tasks};
use grapevine_client::client::Client;
use grapevine_client::client::routes::RolloutQuery;
use grapevine_client::error::ClientError;
use grapevine_client::status::Report;
use grapevine_client::watch::Style;
use grapevine_client::{machines, republish, trace, watch};

use crate::cli::ServerFlags;
use crate::cli::machines::{MachineAction, Machines};
use crate::cli::republish::Republish;
use crate::cli::status::Status;
use crate::cli::trace::Trace;
use crate::cli::watch::Watch;
use crate::commands::{BadInput, load_trust_roots};
use crate::output::Output;

pub(super) async fn run_status(flags: Status) -> anyhow::Result<()> {
    let Status { file, wait, version, accept_legacy, json, server } = flags;
    let client = client(server)?;
    let query = RolloutQuery { version: version.map(|version| version.0), wait, accept_legacy };
    let report = match file {
        Some(file) => Report::of_file(&client, &file, query).await.map_err(classify)?,
        None => Report::of_all(&client, query).await?,
    };
    let printed = report.print(json, &mut Output::default());
    // A closed pipe normally means status 0, which must not hide an incomplete rollout.
    match report.incomplete(wait.is_some()) {
        Some(incomplete) => Err(incomplete.into()),
        None => Ok(printed?),
    }
}

pub(super) async fn run_machines(flags: Machines) -> anyhow::Result<()> {
    let client = client(flags.server)?;
    let mut out = Output::default();
    match flags.action {
        None => {
            machines::print_details(client.machine_details().await?, flags.json, &mut out)?;
            if !flags.json {
                machines::print_server_rejections(&client, &mut out).await?;
            }
        }
        Some(MachineAction::Forget { name }) => {
            let forgotten = machines::forget(&client, &name).await;
            let machine = forgotten.map_err(|error| classify(error).context(format!("failed to forget {name:?}")))?;
            machines::print_forgotten(&machine, flags.json, &mut out)?;
        }
    }
    Ok(())
}

pub(super) async fn run_watch(flags: Watch, mut signals: StopSignals) -> anyhow::Result<()> {
    let tasks = Tasks::default();
    let token = tasks.token().clone();
    tasks.spawn(async move {
        signals.asked_to_stop().await;
        token.cancel();
    });
    let style = match (flags.json, flags.fleet) {
        (false, _) => Style::Text,
        (true, false) => Style::Json,
        (true, true) => Style::FleetJson,
    };
    let trust = load_trust_roots(flags.url.encrypted, &flags.calling.authorities)?;
    let endpoint = flags.url.with(flags.calling.token);
    Ok(watch::follow(&endpoint, trust, style, &mut Output::default(), tasks.token()).await?)
}

pub(super) async fn run_republish(flags: Republish) -> anyhow::Result<()> {
    let trust = load_trust_roots(flags.url.encrypted, &flags.calling.authorities)?;
    let endpoint = flags.url.with(flags.calling.token);
    Ok(republish::run(&endpoint, trust.as_ref(), flags.since, &mut Output::default()).await?)
}

pub(super) async fn run_trace(flags: Trace) -> anyhow::Result<()> {
    let trust = load_trust_roots(flags.url.encrypted, &flags.calling.authorities)?;
    let endpoint = flags.url.with(flags.calling.token);
    Ok(trace::run(&endpoint, trust.as_ref(), &flags.file, flags.user.as_ref(), &mut Output::default()).await?)
}

pub(super) fn client(flags: ServerFlags) -> anyhow::Result<Client> {
    let trust = load_trust_roots(flags.url.encrypted, &flags.client.authorities)?;
    Ok(Client::new(&flags.url.with(flags.client.token), trust.as_ref(), flags.user.as_ref())?)
}

/// Completes on SIGINT or SIGTERM, which kill the process as usual until this is first polled.
pub(super) async fn stop_signal() {
    match StopSignals::take(false) {
        Ok(mut signals) => signals.asked_to_stop().await,
        Err(_no_handlers) => std::future::pending().await,
    }
}

/// Marks an unknown or ambiguous name as a usage error.
fn classify(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Unresolved(_) => BadInput::Unresolved(error.to_string()).into(),
        error => error.into(),
    }
}
