//! Machines download patches for chunks that have changed only a little.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::proxy::{Interruption, Proxy};
use grapevine_testbed::wait::{eventually, wait_for};
use sha2::{Digest as _, Sha256};
use shared::content::chunker::Chunker;

use crate::content::{MIB, random_bytes};
use crate::monitoring::Ops;
use crate::swarm::{App, SENT, SIZE};

const FAILED: &str = "a patch did not reproduce its chunk";

/// Returns incompressible content in which every chunk differs from that of any other `stamp`.
pub(crate) fn stamped(stamp: u8, len: usize) -> Vec<u8> {
    let mut content = random_bytes(1, len);
    content.iter_mut().step_by(10_000).for_each(|byte| *byte = stamp);
    content
}

fn damage(path: &Path) {
    fs::OpenOptions::new().write(true).open(path).unwrap().write_all_at(&[0; 5000], MIB as u64).unwrap();
}

async fn received_bytes(ops: &Ops) -> f64 {
    ops.metrics().await["grapevine_transfer_received_bytes_total"]
}

/// A confidential name, first during its upload and then as a candidate.
pub(crate) async fn rebuild_costs_a_fraction_of_the_first_download(fleet: &Fleet) {
    let app = App::new(fleet);
    let ops = Ops::new();
    let deployment = app.deployment("db").flag();
    let flags = [&ops.flags()[..], &[&deployment]].concat();
    let reader = Node::peer(fleet.enrol(&["--label", "role=db"]), "db", &flags);
    app.wait_for_details("db").await;
    let write = |stamp: u8| {
        app.workspace.write("app/data", stamped(stamp, SIZE));
        // It shifts the data behind it.
        app.workspace.write("app/added", random_bytes(2, 5000 * usize::from(stamp)));
        app.workspace.write("app/page", stamp.to_string());
    };
    write(1);
    app.workspace.run("push app --readers role=db --wait 1m");
    let first = received_bytes(&ops).await;
    let download = fleet.get_response("/names/app").await;
    let digest = download.headers()["repr-digest"].clone();
    assert_eq!(digest, format!("sha-256=:{}:", STANDARD.encode(Sha256::digest(download.bytes().await.unwrap()))));

    write(2);
    // The upload consists of patches too, which are a twentieth of their content.
    let outcome = app.push_interrupted(" --wait 1m", Interruption::Pause(SENT / 20), || {
        wait_for("the machine prefetches", || super::partial_bytes(&reader) > 0);
    });
    assert_eq!(outcome.status, Some(0), "{outcome:?}");
    app.assert_deployed("db");
    let second = received_bytes(&ops).await;
    assert!(second - first < first / 50.0, "{} of {first} bytes", second - first);

    app.workspace.run("policy app --stages 100% --soak 0");
    write(3);
    app.workspace.run("push app --wait 1m");
    app.assert_deployed("db");
    let third = received_bytes(&ops).await;
    assert!(third - second < first / 50.0, "{} of {first} bytes", third - second);

    renamed_bundles_cost_a_fraction(fleet, &app, &ops).await;
}

/// Each bundle is named after its hash, so an edit also moves it within the archive.
async fn renamed_bundles_cost_a_fraction(fleet: &Fleet, app: &App<'_>, ops: &Ops) {
    let release = async |import: &str| {
        drop(fs::remove_dir_all(app.workspace.path("app/assets")));
        for number in 0..200_u8 {
            let code = random_bytes((number + 10).into(), 6000 + 250 * usize::from(number));
            let bundle = [import.as_bytes(), &code].concat();
            app.workspace.write(&format!("app/assets/{}.js", blake3::hash(&bundle)), bundle);
        }

        let before = received_bytes(ops).await;
        let counting = Proxy::start(fleet.port);
        app.workspace.run(&format!("push app --wait 1m --url http://127.0.0.1:{}", counting.port));
        app.assert_deployed("db");
        (counting.request_bytes(), received_bytes(ops).await - before)
    };
    let saved = async || ops.metrics().await[r#"grapevine_patch_saved_bytes_total{transfer="download"}"#];

    let first = release("1f0c9a3e").await;
    let saved_before = saved().await;
    let second = release("77b2d401").await;
    assert!(second.0 < first.0 / 20 && second.1 < first.1 / 20.0, "uploaded and downloaded {second:?} of {first:?}");
    assert!(saved().await - saved_before > 0.9 * first.1);
}

#[tokio::test(flavor = "multi_thread")]
async fn patches_work_on_embedded_storage() {
    rebuild_costs_a_fraction_of_the_first_download(&Fleet::cluster(0, &[])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_passes_patches_on_after_deleting_the_old_version() {
    let mut fleet = Fleet::open(0, &[]);
    let relay = fleet.peer("relay", &[]);
    let mut late = fleet.peer("late", &["--peer", &relay.socket_addr().to_string()]);
    let [one, mut two] = [1, 2].map(|stamp| stamped(stamp, 2 * MIB));
    // These chunks need moved ranges, and the others do not.
    two[..MIB].rotate_left(MIB / 2);
    let old = fleet.upload("app", &one).await;
    for machine in [&relay, &late] {
        machine.wait_for_file(&old, &one);
    }
    late.stop();
    let new = fleet.replace(&old, &two).await;
    assert!(relay.wait_for_file(&new, &two) < two.len() / 50);
    eventually("the old version is deleted", async || !relay.blob_path(&old).exists()).await;
    fleet.server.kill();
    late.restart();
    assert!(late.wait_for_file(&new, &two) < two.len() / 50);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_or_missing_old_version_on_either_side_only_costs_traffic() {
    let fleet = Fleet::open(0, &[]);
    let mut machine = fleet.peer("web", &[]);
    let mut file = fleet.upload("app", &stamped(0, 2 * MIB)).await;
    machine.wait_for_file(&file, &stamped(0, 2 * MIB));
    for (stamp, fault) in [(1, "own"), (2, "source"), (3, "pruned")] {
        let content = stamped(stamp, 2 * MIB);
        machine.stop();
        match fault {
            "own" => damage(&machine.blob_path(&file)),
            "source" => damage(&fleet.server.blob_path(&file)),
            _ => fs::remove_file(fleet.server.blob_path(&file)).unwrap(),
        }
        file = fleet.replace(&file, &content).await;
        machine.restart();
        machine.wait_for_file(&file, &content);
        let log = machine.process();
        assert_eq!(log.count("corrupt data"), 0, "{fault}: {:#?}", log.lines());
        // A source does not patch against a range that it has lost.
        assert_eq!(log.count(FAILED), usize::from(fault == "own"), "{fault}: {:#?}", log.lines());
    }
}

/// The size of the longest chunk.
const PADDING_BYTES: usize = 256 << 10;

/// Returns random chunks, and then one of padding. Its end is a boundary whatever follows it, whereas other boundaries
/// depend on the next byte.
fn random_chunks(seed: u64, len: usize) -> Vec<Vec<u8>> {
    let bytes = random_bytes(seed, len);
    let mut rest = bytes.as_slice();
    let mut chunker = Chunker::default();
    let mut chunks = Vec::new();
    while let (len, Some(_)) = chunker.push(rest) {
        chunks.push(rest.split_off(..len).unwrap().to_vec());
    }

    let mut padding = vec![0; PADDING_BYTES];
    padding[0] = rest[0];
    chunks.push(padding);
    chunks
}

#[tokio::test(flavor = "multi_thread")]
async fn new_data_does_not_cost_the_edits_beside_it_their_patches() {
    let fleet = Fleet::open(0, &[]);
    let machine = fleet.peer("web", &[]);
    let mut chunks = random_chunks(1, 8 * MIB);
    let insertions = [(2, 76), (3, 36), (4, 4)].map(|(seed, at)| (random_chunks(seed, 2 * MIB), at));
    let edited_chunks = chunks.len() - 1;
    // The old version has every padding, so that none is downloaded.
    chunks.extend(insertions.iter().filter_map(|(inserted, _)| inserted.last().cloned()));
    let old_content = chunks.concat();
    let old = fleet.upload("app", &old_content).await;
    machine.wait_for_file(&old, &old_content);

    // No edited chunk touches an insertion. One that did could travel whole, depending on the order of the requests.
    chunks[..edited_chunks].iter_mut().step_by(8).for_each(|chunk| chunk[1] = !chunk[1]);
    for (mut inserted, at) in insertions {
        inserted[0][0] = chunks[at][0];
        chunks.splice(at..at, inserted);
    }
    let content = chunks.concat();
    let new = fleet.replace(&old, &content).await;

    let new_bytes = content.len() - old_content.len() - 3 * PADDING_BYTES;
    let fetched = machine.wait_for_file(&new, &content);
    assert!(fetched < new_bytes + 4096, "{fetched} of {new_bytes}");
}
