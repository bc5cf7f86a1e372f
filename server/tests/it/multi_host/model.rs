//! Two hosts under random changes and kills, compared with a model of what they acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::node::Node;
use reqwest::{Client, Method};
use shared::rng::Rng;
use shared::wire::rest::FileOut;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::multi_host::{Storage, download, random_bytes};

const CLIENTS: u64 = 4;
const NAMES: usize = 5;
/// Few distinct contents, so that deletions race with uploads of the same blob on the other host.
const CONTENTS: u32 = 6;

/// `make soak` sets a larger number.
fn kills() -> u64 {
    std::env::var("GRAPEVINE_KILLS").map_or(4, |kills| kills.parse().unwrap())
}

/// An acknowledged change: file ID, version and content hash. A deletion has neither of the last two.
type Acknowledged = (String, Option<(u64, String)>);

async fn change_at_random(urls: &[String], mut rng: Rng, is_done: &AtomicBool) -> Vec<Acknowledged> {
    let (client, mut acknowledged) =
        (Client::builder().pool_max_idle_per_host(0).build().unwrap(), Vec::<Acknowledged>::new());
    while !is_done.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(30)).await;
        let (url, name) = (rng.pick(urls).unwrap(), format!("file-{}", rng.pick(0..NAMES).unwrap()));
        let request =
            |method, path: String| client.request(method, format!("{url}{path}")).header("X-User-Id", "alice");
        let seed = rng.pick(0..CONTENTS).unwrap();
        let content = random_bytes(seed.into(), if seed == 0 { 600_000 } else { 100 });
        let known = rng.pick(acknowledged.iter().rev().take(5)).map(|(id, _)| id.clone());
        let request = match known.filter(|_| rng.chance(1, 2)) {
            Some(id) if rng.chance(1, 3) => {
                let response = request(Method::DELETE, format!("/files/{id}")).header("If-Match", "*").send().await;
                acknowledged.extend(response.is_ok_and(|response| response.status() == 204).then_some((id, None)));
                continue;
            }
            Some(id) => {
                request(Method::PUT, format!("/files/{id}")).header("If-Match", "*").multipart(form(&name, &content))
            }
            None if rng.chance(1, 4) => request(Method::POST, "/files".to_owned()).multipart(form(&name, &content)),
            None => request(Method::PUT, format!("/names/{name}")).body(content),
        };
        let Ok(response) = request.send().await else { continue };
        assert!([200, 201, 404].contains(&response.status().as_u16()), "{}", response.text().await.unwrap());
        let file = response.json::<FileOut>().await;
        acknowledged.extend(file.map(|file| (file.id, Some((file.version, file.content_hash)))));
    }
    acknowledged
}

/// Kills and restarts one host at a time. The last one stays down.
fn kill_at_random(mut hosts: [Fleet; 2], mut rng: Rng) -> Fleet {
    for round in (0..kills()).rev() {
        #[expect(clippy::disallowed_methods, reason = "runs on a blocking thread")]
        std::thread::sleep(Duration::from_millis(rng.pick(500..2000_u32).unwrap().into()));
        hosts.rotate_left(usize::from(rng.chance(1, 2)));
        hosts[0].server.kill();
        if round > 0 {
            hosts[0].server.restart();
        }
    }
    let [_killed, survivor] = hosts;
    survivor
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn random_changes_and_kills_lose_nothing_and_leave_nothing_behind() {
        let storage = Storage::new();
        let hosts = storage.two_hosts(&["--keep-versions", "2"]);
        let flags = ["--peer", &hosts[0].server.addr, "--peer", &hosts[1].server.addr];
        let peer = Node::peer(hosts[0].peer_dir(), "web", &flags);
        let (urls, is_done) = (hosts.each_ref().map(|host| host.url.clone()), AtomicBool::new(false));
        let killer = async {
            let survivor = spawn_blocking(move || kill_at_random(hosts, Rng::from_seed(kills()))).await;
            is_done.store(true, Ordering::Relaxed);
            survivor.unwrap()
        };
        let clients = join_all((0..CLIENTS).map(|seed| change_at_random(&urls, Rng::from_seed(seed), &is_done)));
        let (survivor, acknowledged) = tokio::join!(killer, clients);
        storage.wait_until_tidy(1).await;

        let gaps = "(SELECT FROM versions JOIN files ON id = file GROUP BY id
                 HAVING count(*) <> max(versions.version) - min(versions.version) + 1 OR max(versions.version) <> files.version) gaps";
        assert_eq!(storage.count(gaps), 0);
        let rows = storage.database.query("SELECT file || ' ' || version, coalesce(content, '') FROM versions");
        let stored: BTreeMap<_, _> = rows.iter().map(|row| row.split_once('|').unwrap()).collect();
        let (deleted, mut seen) = (storage.database.query("SELECT id FROM files WHERE deleted = 1"), BTreeMap::new());
        for (id, change) in acknowledged.concat() {
            let Some((version, content)) = change else {
                assert!(deleted.contains(&id), "{id} was deleted");
                continue;
            };
            let key = format!("{id} {version}");
            assert!(["", &content].contains(&stored[&*key]), "{key} has other content");
            assert!(
                seen.insert(key, content.clone()).is_none_or(|other| other == content),
                "a version was given out twice"
            );
        }
        assert!(seen.len() > 20 && !deleted.is_empty(), "too few changes: {}", seen.len());

        for row in storage.database.query("SELECT id, version, deleted FROM files") {
            let [id, version, is_deleted] = row.split('|').collect::<Vec<_>>().try_into().unwrap();
            if is_deleted == "1" {
                peer.process().wait_for_log(format!("{id} -> v{version}"));
                continue;
            }
            let file: FileOut = survivor.get(&format!("/files/{id}/meta")).await;
            assert_eq!(blake3::hash(&download(&survivor, &file).await).to_string(), file.content_hash);
            survivor.wait_for_rollout(&file, |rollout| rollout.complete).await;
        }
    }
}
