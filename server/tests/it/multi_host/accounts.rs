//! Accounts and sessions that hosts share.

use std::path::Path;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;
use reqwest::Method;

use crate::multi_host::{Storage, run};
use crate::support::app::assert_problem;

/// Runs an account command that knows only the host's data directory, and returns its output.
fn administer(host: &Fleet, args: &str) -> String {
    let args: Vec<&str> = args.split(' ').chain(["--data-dir", host.server.dir().to_str().unwrap()]).collect();
    let outcome = run(&args, &[]);
    assert_eq!(outcome.status, Some(0), "{outcome:?}");
    outcome.stdout.trim().to_owned()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn accounts_and_sessions_apply_on_every_host_at_once_and_fail_closed() {
        let storage = Storage::new();
        let [a, b] = storage.two_hosts(&[]);
        let get = async |host: &Fleet, header: &str, value: &str| {
            host.request(Method::GET, "/files").header(header, value).send().await.unwrap()
        };
        administer(&a, "user add alice --role admin");
        assert_problem(get(&b, "accept", "*/*").await, 401, "no-token").await;
        let token = administer(&b, "token create alice");
        let bearer = format!("Bearer {token}");
        assert_eq!(get(&a, "authorization", &bearer).await.status(), 200);
        assert_eq!(administer(&b, "user list"), "alice  admin");

        let sign_in = async || {
            let request =
                a.request(Method::POST, "/signin").header("content-type", "application/x-www-form-urlencoded");
            let response = request.body(format!("token={token}")).send().await.unwrap();
            response.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap().to_owned()
        };
        let (ended, cookie) = (sign_in().await, sign_in().await);
        assert_eq!(get(&b, "cookie", &ended).await.status(), 200);
        b.request(Method::GET, "/signout").header("cookie", &ended).send().await.unwrap();
        assert_problem(get(&a, "cookie", &ended).await, 401, "wrong-token").await;

        storage.database_proxy.set_down(true);
        // These routes would not need the database otherwise.
        for path in ["/me", "/machines", "/ready"] {
            assert_problem(
                b.request(Method::GET, path).bearer_auth(&token).send().await.unwrap(),
                503,
                "storage-unavailable",
            )
            .await;
        }
        storage.database_proxy.set_down(false);
        eventually("the session works again", async || get(&b, "cookie", &cookie).await.status() == 200).await;

        administer(&a, &format!("token revoke {token}"));
        assert_problem(get(&b, "authorization", &bearer).await, 401, "wrong-token").await;
        assert_problem(get(&b, "cookie", &cookie).await, 401, "wrong-token").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn first_host_brings_the_accounts_of_its_data_directory() {
        let (storage, dir) = (Storage::new(), tempfile::tempdir().unwrap());
        let added = run(&["user", "add", "alice", "--role", "admin", "--data-dir", dir.path().to_str().unwrap()], &[]);
        assert_eq!(added.status, Some(0), "{added:?}");
        let hosts =
            [dir, tempfile::tempdir().unwrap()].map(|dir| Fleet::start_with(dir, false, 0, &[], storage.variables()));
        for host in &hosts {
            assert_problem(host.request(Method::GET, "/files").send().await.unwrap(), 401, "no-token").await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn account_commands_follow_the_database_url_in_the_environment() {
        let (storage, new_host) = (Storage::new(), tempfile::tempdir().unwrap());
        let user = |args: &str, dir: &Path, variables: &[(String, String)]| {
            let args: Vec<_> = args.split(' ').chain(["--data-dir", dir.to_str().unwrap()]).collect();
            let outcome = run(&args, variables);
            assert_eq!(outcome.status, Some(0), "{outcome:?}");
            outcome.stdout
        };
        // An empty database has no accounts yet.
        let first = tempfile::tempdir().unwrap();
        user("user add alice --role admin", first.path(), &storage.variables());
        assert_eq!(storage.count("pg_tables WHERE schemaname = 'public'"), 0);
        let host = Fleet::start_with(first, false, 0, &[], storage.variables());

        user("user add bob --role admin", new_host.path(), &storage.variables());
        assert_eq!(administer(&host, "user list"), "alice  admin\nbob  admin");

        storage.database_proxy.set_down(true);
        let moved = [("GRAPEVINE_DATABASE_URL".to_owned(), format!("\"{}\"", storage.database.url()))];
        assert_eq!(user("user list", host.server.dir(), &moved).lines().count(), 2);
    }
}
