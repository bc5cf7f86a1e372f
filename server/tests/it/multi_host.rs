//! Servers in separate processes that share PostgreSQL and S3, in a cluster that requires signatures.

mod accounts;
mod commits;
mod content;
mod failover;
mod faults;
mod group_commit;
mod migration;
mod model;
mod refusals;
mod small_changes;

use std::process::Command;

use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::{Fleet, cluster_command, form};
use grapevine_testbed::node::Variables;
use grapevine_testbed::postgres::{Database, Postgres};
use grapevine_testbed::process::short_timers;
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::seaweed::{Bucket, Seaweed};
use grapevine_testbed::wait::eventually;
use reqwest::{Method, Response};
use serde_json::{Value, json};
use shared::wire::fleet::{MachineState, RolloutState};
use shared::wire::rest::FileOut;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::confidential::only_readers_get_a_name_through_its_whole_life;
use crate::content::random_bytes;
use crate::deployments::live_versions::live_versions_outlast_retention_and_restarts;
use crate::fleet_configuration::published::configuration_is_pushed_staged_and_rolled_back;
use crate::gate::limit_holds_while_a_host_is_killed;
use crate::incidents::operations::each_request_is_awaited_and_keeps_its_outcome;
use crate::incidents::repeated_rollback_never_restores_the_bad_release_unasked;
use crate::operate::orders_outlast_their_host;
use crate::releases::history_tells_who_published_what_and_how_it_went;
use crate::safe_defaults::accounts::lost_accounts_keep_the_api_closed;
use crate::safe_defaults::shared_queue::{live, machine};
use crate::services::names_of_a_service_share_one_limit;
use crate::staged::faults::{
    machine_counts_as_a_holder_after_a_restore, machines_return_a_newer_policy, other_host_finishes_the_rollout,
};
use crate::staged::notifications::{each_event_is_announced_once, outages_outlast_a_restart};
use crate::staged::schedule::random_operations_break_no_promise;
use crate::staged::targets::broken_machine_counts_until_it_is_held_or_forgotten;
use crate::staged::turns::other_host_keeps_the_turns;
use crate::support::app::assert_problem;
use crate::support::receiver::Receiver;
use crate::swarm::patches::rebuild_costs_a_fraction_of_the_first_download;
use crate::swarm::prefetch::prefetched_content_goes_live_only_after_its_commit;
use crate::teams::bob_stops_and_undoes_a_release_of_ci;

/// An empty database and bucket, which servers reach through proxies.
struct Storage {
    database: Database,
    bucket: Bucket,
    database_proxy: Proxy,
    bucket_proxy: Proxy,
    has_short_timers: bool,
}

impl Storage {
    fn new() -> Self {
        Self::on(Postgres::shared())
    }

    fn on(server: &Postgres) -> Self {
        let (database, bucket) = (server.create_database(), Seaweed::shared().create_bucket());
        Self {
            database_proxy: Proxy::start(database.port),
            bucket_proxy: Proxy::start(bucket.s3_port),
            database,
            bucket,
            has_short_timers: false,
        }
    }

    /// For tests that wait for a lease to expire or for an eviction.
    fn with_short_timers() -> Self {
        Self { has_short_timers: true, ..Self::new() }
    }

    fn variables(&self) -> Variables {
        let mut variables = Bucket { s3_port: self.bucket_proxy.port, ..self.bucket.clone() }.variables();
        let database = Database { port: self.database_proxy.port, ..self.database.clone() };
        let urls = [("GRAPEVINE_DATABASE_URL", database.url()), ("GRAPEVINE_BLOB_URL", self.bucket.url())];
        variables.extend(urls.map(|(name, url)| (name.to_owned(), url)));
        // Tests observe garbage collection.
        variables.push(("GRAPEVINE_BLOB_RETENTION".to_owned(), "0".to_owned()));
        variables.extend(self.has_short_timers.then(short_timers));
        variables
    }

    /// Creates a cluster and starts its first host.
    fn first_host(&self, flags: &[&str]) -> Fleet {
        let dir = tempfile::tempdir().unwrap();
        cluster_command(dir.path(), &["init"]);
        Fleet::start_with(dir, true, 0, flags, self.variables())
    }

    fn another_host(&self, first: &Fleet, flags: &[&str]) -> Fleet {
        Fleet::start_with(first.enrol(&["--role", "api"]), true, 0, flags, self.variables())
    }

    fn two_hosts(&self, flags: &[&str]) -> [Fleet; 2] {
        let first = self.first_host(flags);
        let second = self.another_host(&first, flags);
        [first, second]
    }

    fn count(&self, rows: &str) -> usize {
        self.database.query(&format!("SELECT count(*) FROM {rows}"))[0].parse().unwrap()
    }

    /// Waits until the bucket has exactly the objects that versions reference, and only running hosts have leases.
    async fn wait_until_tidy(&self, running_hosts: usize) {
        let referenced = "SELECT key FROM objects WHERE content IN (SELECT content FROM versions) ORDER BY key";
        let leftovers = ["objects WHERE run IS NULL AND content IS NULL", "forgotten", "claims", "outbox"];
        let leftovers = leftovers.map(|rows| format!(" AND NOT EXISTS (SELECT FROM {rows})")).concat();
        let is_settled = format!("SELECT (SELECT count(*) FROM hosts) = {running_hosts}{leftovers}");
        // Part of the wait, because a repair can upload its next copy just after the bucket has looked tidy.
        let has_one_object_each = || {
            let blobs = self.count("(SELECT DISTINCT content FROM versions WHERE content IS NOT NULL) blobs");
            (self.bucket.blobs().len(), self.count("objects WHERE content IS NOT NULL")) == (blobs, blobs)
        };
        eventually("nothing is orphaned", async || {
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
            self.database.query(&is_settled) == ["t"]
                && (self.bucket.blobs(), self.bucket.open_uploads()) == (self.database.query(referenced), 0)
                && has_one_object_each()
        })
        .await;
    }
}

/// Runs `grapevine` to completion. Later variables override earlier ones.
fn run(args: &[&str], variables: &[(String, String)]) -> Outcome {
    let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
    command.args(args).envs(variables.iter().cloned()).env_remove("RUST_LOG").output().unwrap().into()
}

async fn try_upload(host: &Fleet, name: &str, content: &[u8]) -> Response {
    host.request(Method::POST, "/files").multipart(form(name, content)).send().await.unwrap()
}

async fn download(host: &Fleet, file: &FileOut) -> Vec<u8> {
    let response = host.request(Method::GET, &format!("/files/{}", file.id)).send().await.unwrap();
    response.error_for_status().unwrap().bytes().await.unwrap().into()
}

/// Begins an upload with an idempotency key and sends `sent` bytes of a larger file.
async fn begin_upload(host: &Fleet, key: &str, sent: usize) -> TcpStream {
    let address = host.url.trim_start_matches("http://");
    let head = format!(
        "POST /files HTTP/1.1\r\nHost: {address}\r\nX-User-Id: alice\r\nIdempotency-Key: {key}\r\nContent-Length: 99999999\r\n\
         Content-Type: multipart/form-data; boundary=b\r\n\r\n\
         --b\r\nContent-Disposition: form-data; name=uploaded; filename=a\r\n\r\n"
    );
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&[head.as_bytes(), &vec![7; sent]].concat()).await.unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn each_host_serves_changes_and_reports_the_other_hosts_files() {
    let storage = Storage::new();
    let [a, b] = storage.two_hosts(&["--keep-versions", "1"]);
    let _peers = a.peers(2).await;
    let first = a.upload("plan'; --.txt", b"one").await;
    assert_eq!(download(&b, &first).await, b"one");
    let second = b.replace(&first, b"two").await;
    assert_eq!((second.version, download(&a, &second).await), (2, b"two".to_vec()));
    let share = a.request(Method::POST, &format!("/shares/{}", first.id)).json(&json!({ "target_user_id": "bob" }));
    share.send().await.unwrap().error_for_status().unwrap();
    assert_eq!(b.get::<Vec<Value>>(&format!("/shares/{}", first.id)).await.len(), 1);
    for host in [&a, &b] {
        host.wait_for_states(&second, &[("web-01", RolloutState::Done), ("web-02", RolloutState::Done)]).await;
        // Each dashboard learns of all three changes, and of both deliveries.
        let count = |events: &Value, kind: &str| events.to_string().matches(&format!("\"{kind}\"")).count();
        let has_all = |events: &Value| count(events, "file_stored") == 3 && count(events, "file_forwarded") >= 2;
        host.wait_for("/events?limit=500", has_all).await;
        assert_eq!(host.get::<ReadyOut>("/ready").await.conditions, []);
    }
    storage.wait_until_tidy(2).await;
    assert_eq!(storage.bucket.blobs().len(), 1);
    assert_eq!(storage.count("(SELECT DISTINCT origin FROM versions) origins"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn turns_survive_the_loss_of_a_host() {
    let storage = Storage::new();
    let [mut a, b] = storage.two_hosts(&[]);
    other_host_keeps_the_turns(&mut a, &b).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn lost_accounts_keep_a_host_closed() {
        let storage = Storage::new();
        let lose = || drop(storage.database.query("DELETE FROM documents WHERE name = 'accounts'"));
        lost_accounts_keep_the_api_closed(&mut storage.first_host(&[]), lose).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hosts_without_a_cluster_forward_each_others_events_from_one_queue() {
        let (storage, rabbit) = (Storage::new(), SharedRabbit::lease(Access::OwnQueues).await);
        let flags = ["--amqp-url", &rabbit.url(), "--queue", "grapevine.hosts"];
        let start =
            |flags: &[&str]| Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, flags, storage.variables());
        let a = start(&flags);
        let b = start(&[&flags[..], &["--peer", &a.server.addr]].concat());
        let workspace = Workspace::new(&a);
        let _machine = machine(&a, &workspace, "web").await;

        for (number, host) in [&a, &a, &b, &b].into_iter().enumerate() {
            workspace.write("site", number.to_string());
            workspace.run(&format!("push site --wait 1m --url {}", host.url));
            eventually("the version is live", async || live(&workspace, "web") == number.to_string()).await;
        }
        for host in [&a, &b] {
            assert_eq!(host.get::<ReadyOut>("/ready").await.conditions, []);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn idempotency_key_holds_across_hosts_while_in_flight_and_afterwards() {
        let storage = Storage::new();
        let [a, b] = storage.two_hosts(&[]);
        let upload = async |host: &Fleet| {
            let request = host.request(Method::POST, "/files").header("Idempotency-Key", "k");
            request.multipart(form("a", b"one")).send().await.unwrap()
        };
        let stalled = begin_upload(&a, "k", 10).await;
        eventually("the key is claimed", async || storage.count("claims") == 1).await;
        assert_problem(upload(&b).await, 409, "key-at-work").await;
        drop(stalled);
        eventually("the key is released", async || storage.count("claims") == 0).await;
        let (first, repeated) = (upload(&b).await, upload(&a).await);
        assert_eq!(repeated.headers()["idempotency-replayed"], "true");
        assert_eq!(first.headers()["location"], repeated.headers()["location"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn new_host_expects_absent_machines_and_forgetting_reaches_every_host() {
        let storage = Storage::new();
        let a = storage.first_host(&[]);
        let mut peers = a.peers(2).await;
        let _never_started = a.enrol(&[]);
        let is_shared = || storage.database.query("SELECT body FROM documents WHERE name = 'roster'").concat();
        eventually("the roster is shared", async || {
            is_shared().matches("at_ms").count() == 3 && is_shared().contains("web-02")
        })
        .await;
        peers[1].kill();
        let b = storage.another_host(&a, &[]);
        let file = b.upload("a", b"one").await;
        let rollout = b.wait_for_rollout(&file, |rollout| rollout.done == 1).await;
        assert_eq!((rollout.expected, rollout.complete), (3, false));

        let offline = b.wait_for_machine("web-02", MachineState::Offline).await;
        b.request(Method::DELETE, &format!("/machines/{}", offline.id))
            .send()
            .await
            .unwrap()
            .error_for_status()
            .unwrap();
        a.wait_for_machines(|machines| machines.len() == 2).await;
        peers[1].restart();
        for host in [&a, &b] {
            host.wait_for_rollout(&file, |rollout| (rollout.expected, rollout.done) == (3, 2)).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn new_host_learns_what_a_stopped_machine_had() {
        let storage = Storage::new();
        let a = storage.first_host(&[]);
        let mut peers = a.peers(1).await;
        let delivered = a.upload("delivered", b"one").await;
        a.wait_for_states(&delivered, &[("web-01", RolloutState::Done)]).await;
        peers[0].stop();
        let missed = a.upload("missed", b"two").await;
        let b = storage.another_host(&a, &[]);
        for host in [&a, &b] {
            host.wait_for_states(&delivered, &[("web-01", RolloutState::Done)]).await;
            host.wait_for_states(&missed, &[("web-01", RolloutState::Offline)]).await;
        }

        let stopped = b.wait_for_machine("web-01", MachineState::Stopped).await;
        b.request(Method::DELETE, &format!("/machines/{}", stopped.id))
            .send()
            .await
            .unwrap()
            .error_for_status()
            .unwrap();
        eventually("its reports are deleted", async || storage.count("documents WHERE name LIKE 'reports %'") == 0)
            .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hosts_share_grants_and_locks() {
        let storage = Storage::new();
        let [first, second] = storage.two_hosts(&[]);
        bob_stops_and_undoes_a_release_of_ci(&first, &second).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn history_and_promotions_work_on_shared_storage() {
        let storage = Storage::new();
        history_tells_who_published_what_and_how_it_went(&mut storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hosts_share_the_live_versions_and_outcomes() {
        let storage = Storage::new();
        let [mut a, b] = storage.two_hosts(&["--keep-versions", "2"]);
        live_versions_outlast_retention_and_restarts(&mut a, Some(&b)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn staged_rollout_survives_the_loss_of_a_host() {
        let storage = Storage::new();
        let [mut a, b] = storage.two_hosts(&[]);
        other_host_finishes_the_rollout(&mut a, &b).await;
        storage.wait_until_tidy(1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restored_database_recovers_a_newer_policy() {
        let storage = Storage::new();
        let copy = Storage { bucket: storage.bucket.clone(), ..Storage::with_short_timers() };
        let restore = |host: &mut Fleet, _: &_| {
            host.server.kill();
            host.server.variables = copy.variables();
            host.server.restart();
        };
        let back_up = |_: &_| storage.database.copy_to(&copy.database);
        machines_return_a_newer_policy(&mut storage.first_host(&[]), back_up, restore).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restored_database_waits_for_a_machine_that_may_have_a_slot() {
        let storage = Storage::new();
        let copy = Storage { bucket: storage.bucket.clone(), ..Storage::with_short_timers() };
        let restore = |host: &mut Fleet, _: &_| {
            host.server.kill();
            host.server.variables = copy.variables();
            host.server.restart();
        };
        let back_up = |_: &_| storage.database.copy_to(&copy.database);
        machine_counts_as_a_holder_after_a_restore(&mut storage.first_host(&[]), back_up, restore).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn service_has_one_limit_on_shared_storage() {
        let storage = Storage::new();
        names_of_a_service_share_one_limit(&storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn fleet_configuration_works_on_shared_storage() {
        let storage = Storage::new();
        configuration_is_pushed_staged_and_rolled_back(&storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_one_host_announces_each_event() {
        let storage = Storage::new();
        let receiver = Receiver::start().await;
        each_event_is_announced_once(&mut storage.two_hosts(&["--notify", &receiver.url]), &receiver).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn outage_is_announced_once_after_every_host_has_restarted() {
        let storage = Storage::new();
        let receiver = Receiver::start().await;
        outages_outlast_a_restart(&mut storage.two_hosts(&["--notify", &receiver.url]), &receiver).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn balancer_keeps_its_machines_through_the_loss_of_a_host() {
        let storage = Storage::new();
        let [mut a, b] = storage.two_hosts(&[]);
        limit_holds_while_a_host_is_killed(&mut a, &b).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sets_restarts_and_drains_work_through_either_host() {
        let storage = Storage::new();
        let [mut a, b] = storage.two_hosts(&[]);
        orders_outlast_their_host(&mut a, &b).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn repeated_rollback_continues_the_first_on_shared_storage() {
        let storage = Storage::new();
        repeated_rollback_never_restores_the_bad_release_unasked(&storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn operations_keep_their_outcomes_on_shared_storage() {
        let storage = Storage::new();
        let receiver = Receiver::start().await;
        let mut host = storage.first_host(&["--notify", &receiver.url]);
        each_request_is_awaited_and_keeps_its_outcome(&mut host, &receiver).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn last_good_version_on_shared_storage() {
        let storage = Storage::new();
        broken_machine_counts_until_it_is_held_or_forgotten(storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn random_schedule_of_deployments_on_shared_storage() {
        let storage = Storage::with_short_timers();
        random_operations_break_no_promise(storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn confidential_names_work_on_shared_storage() {
        let storage = Storage::new();
        only_readers_get_a_name_through_its_whole_life(&storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn patches_work_on_shared_storage() {
        let storage = Storage::new();
        rebuild_costs_a_fraction_of_the_first_download(&storage.first_host(&[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn prefetching_works_on_shared_storage() {
        let storage = Storage::new();
        prefetched_content_goes_live_only_after_its_commit(&storage.first_host(&[])).await;
    }
}
