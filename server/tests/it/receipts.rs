//! Receipts: signed statements that a peer holds a file, verifiable with the cluster's CA certificate.

use std::path::Path;

use grapevine_base::log_lines::Line;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::eventually;
use shared::ids::Version;
use shared::wire::enrolment::Role;
use shared::wire::receipts::ReceiptsOut;

use crate::cluster::{first_member, member, path, run};
use crate::support::app::assert_problem;

#[tokio::test(flavor = "multi_thread")]
async fn receipts_verify_unless_tampered_or_from_another_cluster() {
    let fleet = first_member();
    let dir = member(&fleet, Role::Peer).await;
    let [port] = free_ports();
    let file = fleet.upload("plan.txt", b"plan").await;
    let peer = Process::start(&["peer", "--port", &port.to_string(), "--data-dir", path(&dir)]);
    peer.wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(1)));
    let fetch = async || fleet.get::<ReceiptsOut>(&format!("/files/{}/receipts", file.id)).await;
    eventually("the origin, local and remote peers have signed", async || fetch().await.receipts.len() == 3).await;
    let issued = fetch().await;
    assert_eq!((issued.version, issued.asked, issued.silent), (1, 3, 0));

    let (receipts, plan, other) =
        (dir.path().join("receipts.json"), dir.path().join("plan.txt"), dir.path().join("other.txt"));
    std::fs::write(&plan, "plan").unwrap();
    std::fs::write(&other, "plot").unwrap();
    let verify = |issued: &ReceiptsOut, file: &Path, data_dir: &Path| {
        std::fs::write(&receipts, format!("\u{feff}{}", serde_json::to_string(issued).unwrap())).unwrap();
        let [receipts, file, data_dir] = [&receipts, file, data_dir].map(|path| path.to_str().unwrap());
        run(&["verify", receipts, "--file", file, "--data-dir", data_dir])
    };
    let (code, output) = verify(&issued, &plan, dir.path());
    assert!(code == 0 && output.matches(" held 4 bytes with the BLAKE3 hash ").count() == 3, "{output}");
    let repeated = ReceiptsOut { receipts: vec![issued.receipts[0].clone(); 3], ..issued.clone() };
    let (code, output) = verify(&repeated, &plan, dir.path());
    assert!(code == 0 && output.contains("Only 1 of 3 queried peers signed"), "{output}");
    let (code, output) = verify(&issued, &other, dir.path());
    assert!(
        code == 1 && output.contains("does not match --file") && output.contains("0 of 3 receipts are valid"),
        "{output}"
    );

    let (plan_is_none, dir_of) = (["verify", plan.to_str().unwrap(), "--data-dir", path(&dir)], path(&dir));
    assert_eq!([run(&plan_is_none).0, run(&["verify", "nowhere.json", "--data-dir", dir_of]).0], [2, 2]);

    // Alter the signature at the end of one receipt, and truncate another.
    let mut changed = issued.clone();
    let (index, digit) = (changed.receipts[0].len() - 20, &mut changed.receipts[0]);
    let another = if &digit[index..=index] == "A" { "B" } else { "A" };
    digit.replace_range(index..=index, another);
    changed.receipts[1].truncate(100);
    let (code, output) = verify(&changed, &plan, dir.path());
    assert!(
        code == 1 && output.contains("signature is invalid") && output.contains("malformed or incomplete"),
        "{output}"
    );
    let (code, output) = verify(&issued, &plan, first_member().server.dir());
    assert!(code == 1 && output.matches("was signed in another cluster").count() == 3, "{output}");

    let machine = run(&["status", "--json", "--data-dir", path(&dir)]).1;
    let machine = serde_json::from_str::<shared::wire::enrolment::Status>(&machine).unwrap().machine.to_string();
    assert_eq!(run(&["revoke", &machine, "--data-dir", fleet.server.dir().to_str().unwrap()]).0, 0);
    let (code, output) = verify(&issued, &plan, fleet.server.dir());
    assert!(code == 0 && output.matches("(now revoked)").count() == 1, "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn receipts_require_a_cluster() {
    let fleet = Fleet::open(1, &[]);
    let file = fleet.upload("plan.txt", b"plan").await;
    assert_problem(fleet.get_response(&format!("/files/{}/receipts", file.id)).await, 409, "conflict").await;
}
