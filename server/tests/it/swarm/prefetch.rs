//! Machines download content while it is being uploaded.

use std::fs;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::proxy::Interruption;
use grapevine_testbed::wait::wait_for;
use reqwest::Method;
use shared::content::scanner::Scanner;
use shared::ids::ContentHash;
use shared::wire::delta_upload::{DeltaRecord, MEDIA_TYPE};
use tokio::sync::mpsc;

use crate::content::random_bytes;
use crate::swarm::{App, PREFETCHED, SENT, SIZE, partial_bytes};

fn wait_for_prefetch(machines: &[&Node]) {
    wait_for("the machines prefetch", || machines.iter().all(|machine| partial_bytes(machine) >= PREFETCHED));
}

fn wait_for_clean_up(machine: &Node) {
    let is_empty = || fs::read_dir(machine.dir().join("contents/partial")).unwrap().next().is_none();
    wait_for("the prefetched data is deleted", is_empty);
}

/// A first push, an abandoned one, a refused one, a bad candidate and a good one.
pub(crate) async fn prefetched_content_goes_live_only_after_its_commit(fleet: &Fleet) {
    let app = App::new(fleet);
    let first = app.deployer("web-1", &[]).await;
    let second = app.deployer("web-2", &[]).await;
    let other = app.machine("other", &["--content", "*.conf"]).await;
    let push = |seed, page, flags: &str, at| {
        let live = app.page("web-1");
        let history = || app.workspace.command("history app").output().unwrap().stdout;
        let before = history();
        app.write(seed, page);
        app.push_interrupted(flags, at, || {
            wait_for_prefetch(&[&first, &second]);
            assert_eq!((app.page("web-1"), partial_bytes(&other), history()), (live, 0, before));
        })
    };
    assert_eq!(push(1, "one", " --wait 1m", Interruption::Pause(SENT)).status, Some(0));
    app.assert_deployed("web-2");

    assert_eq!(push(2, "abandoned", " --retry-for 0", Interruption::Request(SENT)).status, Some(1));
    [&first, &second].into_iter().for_each(wait_for_clean_up);
    app.write(3, "refused");
    app.workspace.write("small/page", "one");
    let overtaken = app.push_interrupted(" --if-version 1", Interruption::Pause(SENT), || {
        wait_for_prefetch(&[&first, &second]);
        app.workspace.run("push small --name app --wait 1m");
    });
    assert_eq!(overtaken.status, Some(2), "{overtaken:?}");
    [&first, &second].into_iter().for_each(wait_for_clean_up);

    app.workspace.run("policy app --stages 1,100% --soak 0");
    assert_eq!(push(4, "bad", " --wait 1m", Interruption::Pause(SENT)).status, Some(1));
    assert_eq!([app.page("web-1"), app.page("web-2")], ["one", "one"]);
    [&first, &second].into_iter().for_each(wait_for_clean_up);
    assert_eq!(push(5, "two", " --wait 1m", Interruption::Pause(SENT)).status, Some(0));
    app.assert_deployed("web-1");
    app.assert_deployed("web-2");
}

#[tokio::test]
async fn misplaced_or_malformed_manifest_is_refused() {
    let fleet = Fleet::open(0, &[]);
    let hash = ContentHash(blake3::hash(b"text").into());
    let mut scanner = Scanner::default();
    scanner.push(b"text").unwrap();
    let manifest = DeltaRecord::Manifest(scanner.finish(hash).unwrap().bytes);
    let text = DeltaRecord::Literal(b"text");
    let end = DeltaRecord::End(hash);
    let malformed = DeltaRecord::Manifest(vec![0; 9]);
    for (records, status) in [
        (vec![&malformed, &text, &end], 400),
        (vec![&text, &manifest, &end], 400),
        (vec![&manifest, &manifest, &text, &end], 400),
        (vec![&manifest, &text, &end], 201),
    ] {
        let mut body = Vec::new();
        for record in &records {
            record.encode(&mut body);
        }
        let request = fleet.request(Method::PUT, "/names/app").header("content-type", MEDIA_TYPE).body(body);
        assert_eq!(request.send().await.unwrap().status(), status, "{records:?}");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn prefetching_works_on_embedded_storage() {
        prefetched_content_goes_live_only_after_its_commit(&Fleet::cluster(1, &[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn prefetched_chunks_and_the_previous_version_are_not_downloaded_again() {
        let fleet = Fleet::cluster(0, &[]);
        let app = App::new(&fleet);
        let machine = app.machine("web", &[]).await;
        let mut content = random_bytes(1, SIZE);
        machine.wait_for_file(&fleet.upload("app", &content).await, &content);
        content.extend(random_bytes(2, SIZE));
        app.workspace.write("app", &content);
        let outcome = app.push_interrupted(" --json", Interruption::Pause(SENT), || wait_for_prefetch(&[&machine]));
        let fetched = machine.wait_for_file(&serde_json::from_str(&outcome.stdout).unwrap(), &content);
        assert!((SIZE..SIZE + (1 << 20)).contains(&fetched), "fetched {fetched} bytes");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_readers_with_enough_quota_prefetch() {
        let fleet = Fleet::cluster(0, &[]);
        let app = App::new(&fleet);
        let start = |name, label, flags: &[&str]| Node::peer(fleet.enrol(&["--label", label]), name, flags);
        // Under a policy, one push cannot change both the content and the readers.
        let reader = start("db", "role=db", &[&app.deployment("db").with("policy", false).flag()]);
        let full = start("full", "role=db", &["--disk-quota", "1MiB"]);
        let stranger = start("web", "role=web", &[]);
        for name in ["db", "full", "web"] {
            app.wait_for_details(name).await;
        }
        // The second push inherits the readers.
        for (seed, page, flags) in [(1, "one", " --readers role=db"), (2, "two", "")] {
            app.write(seed, page);
            let outcome = app.push_interrupted(flags, Interruption::Pause(SENT), || {
                wait_for_prefetch(&[&reader]);
                assert_eq!([&full, &stranger].map(partial_bytes), [0, 0]);
                let mode = std::os::unix::fs::MetadataExt::mode(&reader.dir().join("contents").metadata().unwrap());
                assert_eq!(mode & 0o007, 0);
            });
            assert_eq!(outcome.status, Some(0), "{outcome:?}");
            wait_for("the reader deploys", || app.page("db") == page);
            wait_for_clean_up(&reader);
        }

        app.write(3, "three");
        app.workspace.write("small/page", "small");
        app.push_interrupted("", Interruption::Pause(SENT), || {
            wait_for_prefetch(&[&reader]);
            app.workspace.run("push small --name app --readers role=vault --detach");
            wait_for_clean_up(&reader);
        });
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn loss_of_the_server_discards_a_prefetch() {
        let fleet = Fleet::open(0, &[]);
        let app = App::new(&fleet);
        let machine = app.deployer("web", &[]).await;
        app.write(1, "one");
        app.push_interrupted(" --retry-for 0", Interruption::Pause(SENT), || {
            wait_for_prefetch(&[&machine]);
            fleet.server.process().signal(rustix::process::Signal::KILL);
            wait_for_clean_up(&machine);
        });
        assert_eq!(app.page("web"), "");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn manifest_with_a_false_hash_never_becomes_a_blob() {
        let fleet = Fleet::open(0, &[]);
        let machine = App::new(&fleet).machine("web", &[]).await;
        // Large enough that a machine relies on the chunks' hashes alone.
        let [honest, forged] = [1, 2].map(|seed| random_bytes(seed, 17 << 20));
        let mut scanner = Scanner::default();
        scanner.push(&forged).unwrap();
        let mut head = Vec::new();
        DeltaRecord::Manifest(scanner.finish(ContentHash(blake3::hash(&honest).into())).unwrap().bytes)
            .encode(&mut head);
        DeltaRecord::Literal(&forged).encode(&mut head);
        // The server writes what it has buffered only when more arrives.
        let padding = vec![1; 1 << 20];
        DeltaRecord::Literal(&padding).encode(&mut head);
        let mut end = Vec::new();
        DeltaRecord::End(ContentHash(blake3::hash(&[forged, padding].concat()).into())).encode(&mut end);

        let (parts, mut queue) = mpsc::channel::<Vec<u8>>(1);
        let body = futures_util::stream::poll_fn(move |context| {
            queue.poll_recv(context).map(|it| it.map(std::io::Result::Ok))
        });
        let request = fleet.request(Method::PUT, "/names/forged").header("content-type", MEDIA_TYPE);
        let (response, ()) = tokio::join!(request.body(reqwest::Body::wrap_stream(body)).send(), async {
            parts.send(head).await.unwrap();
            let is_complete = async || partial_bytes(&machine) >= honest.len() as u64;
            grapevine_testbed::wait::eventually("the machine has every chunk", is_complete).await;
            machine.wait_for_file(&fleet.upload("honest", &honest).await, &honest);
            parts.send(end).await.unwrap();
            drop(parts);
        });
        assert_eq!(response.unwrap().status(), 400);
        wait_for_clean_up(&machine);
        assert!(fs::read(machine.dir().join("contents").join(blake3::hash(&honest).to_string())).unwrap() == honest);
    }
}
