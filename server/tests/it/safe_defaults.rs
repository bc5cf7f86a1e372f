//! With default settings, nothing leaks and nobody gets in.

pub(crate) mod accounts;
mod exposure;
mod output;
mod publishing;
pub(crate) mod shared_queue;

use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use reqwest::{Method, Response};

/// Runs a command with a token, and asserts its exit status.
#[track_caller]
fn run_as(workspace: &Workspace, token: &str, status: i32, args: &str) -> Outcome {
    let mut command = workspace.command(args);
    let outcome = Outcome::from(command.env_remove("GRAPEVINE_USER").env("GRAPEVINE_TOKEN", token).output().unwrap());
    assert_eq!(outcome.status, Some(status), "{args}: {outcome:#?}");
    outcome
}

async fn get_as(fleet: &Fleet, token: &str, path: &str) -> Response {
    reqwest::Client::new().request(Method::GET, format!("{}{path}", fleet.url)).bearer_auth(token).send().await.unwrap()
}

async fn has_condition(fleet: &Fleet, token: &str, name: &str) -> bool {
    let ready: ReadyOut = get_as(fleet, token, "/ready").await.json().await.unwrap();
    ready.more_conditions.iter().any(|condition| condition.name == name)
}
