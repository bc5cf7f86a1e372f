//! Which clients on other machines the API serves.

use std::net::TcpStream;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use reqwest::{Method, Response};
use shared::wire::accounts::UserRole;

use crate::access::add_user_with_token;
use crate::safe_defaults::{has_condition, run_as};
use crate::support::app::assert_problem;
use crate::support::network::private_network;

/// The address of this machine in [`private_network`].
const ADDRESS: &str = "10.77.0.1";

async fn get_with(fleet: &Fleet, headers: &[(&str, &str)]) -> Response {
    let request =
        headers.iter().fold(fleet.request(Method::GET, "/files"), |it, (name, value)| it.header(*name, *value));
    request.send().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_does_not_open_a_server() {
    let mut fleet = Fleet::open(0, &[]);
    let remote = ("x-forwarded-for", "192.0.2.7");
    assert_eq!(get_with(&fleet, &[("x-forwarded-for", "127.0.0.1")]).await.status(), 200);
    assert!(!has_condition(&fleet, "", "api_local_only").await);
    for header in [remote, ("forwarded", "for=192.0.2.7")] {
        assert_problem(get_with(&fleet, &[header]).await, 403, "local-only").await;
    }
    assert!(has_condition(&fleet, "", "api_local_only").await);

    let token = add_user_with_token(fleet.server.dir(), "alice", UserRole::User);
    let bearer = ("authorization", &*format!("Bearer {token}"));
    assert_problem(get_with(&fleet, &[remote, bearer]).await, 403, "plain-http").await;
    assert!(has_condition(&fleet, &token, "api_unencrypted").await);
    assert_eq!(get_with(&fleet, &[remote, bearer, ("x-forwarded-proto", "https")]).await.status(), 200);

    fleet.server.restart_with(&["--trusted-proxy", "127.0.0.1"]);
    assert_eq!(get_with(&fleet, &[remote, bearer]).await.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn server_on_all_addresses_serves_other_machines_only_when_that_is_safe_or_allowed() {
    let Some(other) = private_network() else { return };
    let mut fleet = Fleet::open(1, &["--host", "0.0.0.0"]);
    let workspace = Workspace::new(&fleet);
    let (plain, encrypted) = (format!("http://{ADDRESS}:{}", fleet.port), format!("https://{ADDRESS}:{}", fleet.port));
    let list = |url: &str, flags: &[&str]| {
        let mut command = other.enter(env!("CARGO_BIN_EXE_grapevine"));
        Outcome::from(command.args(["ls", "--user", "alice", "--url", url]).args(flags).output().unwrap())
    };

    fleet.upload("notes", b"private").await;
    let refused = list(&plain, &[]);
    assert!(refused.status == Some(1) && refused.stderr.contains("user add NAME --role admin"), "{refused:?}");
    assert!(TcpStream::connect((ADDRESS, fleet.server.port)).is_err(), "the peer port is open");
    fleet.server.restart_with(&["--allow-unauthenticated"]);
    assert!(list(&plain, &[]).stdout.contains("notes"));

    let token = add_user_with_token(fleet.server.dir(), "alice", UserRole::User);
    fleet.server.restart();
    assert!(has_condition(&fleet, &token, "api_unencrypted").await);
    run_as(&workspace, &token, 0, "ls");
    let withheld = list(&plain, &["--token", &token]);
    assert!(withheld.status == Some(2) && withheld.stderr.contains("--allow-plain-http"), "{withheld:?}");
    let on_a_vpn = ["--token", &token, "--allow-plain-http"];
    assert!(list(&plain, &on_a_vpn).stderr.contains("the API refuses other machines"));
    fleet.server.restart_with(&["--allow-plain-http"]);
    assert!(list(&plain, &on_a_vpn).stdout.contains("notes"));

    fleet.server.restart_with(&["--tls-self-signed", "--allowed-host", ADDRESS]);
    let authority = fleet.server.dir().join("tls-ca.crt");
    let listed = list(&encrypted, &["--token", &token, "--ca-file", authority.to_str().unwrap()]);
    assert!(listed.stdout.contains("notes"), "{listed:?}");
}
