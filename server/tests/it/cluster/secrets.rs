//! Secrets do not leak through output or file permissions.

use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::Path;
use std::process::Command;

use grapevine_net::pki::invitation::EncodedInvitation;
use grapevine_net::pki::open_invitations::Terms;
use grapevine_net::pki::{self, admin};
use grapevine_storage::accounts::add_user;
use grapevine_storage::accounts::tokens::{TokenTerms, create_token};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::{program, require_root};
use shared::wire::accounts::UserRole;
use shared::wire::enrolment::Role;
use shared::wire::labels::Labels;

use crate::access::secret_of;
use crate::cluster::{CLUSTER, HOUR, first_member, path_of, run};

/// Returns the Base64 lines of a PEM file.
fn pem_lines(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap();
    text.lines().filter(|line| !line.starts_with('-')).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_never_appear_in_logs_errors_or_responses() {
    let dir = tempfile::tempdir().unwrap();
    pki::init(dir.path(), &CLUSTER.parse().unwrap()).unwrap();
    let ann = "ann".parse().unwrap();
    add_user(dir.path(), &ann, UserRole::Admin, false).unwrap();
    let token = create_token(dir.path(), &ann, TokenTerms::default()).unwrap();
    let mut fleet = Fleet::start(dir, false, 1, &["--log-format", "json"]);
    let data = fleet.server.dir().to_owned();
    let address = "127.0.0.1:9".parse().unwrap();
    let invitation =
        EncodedInvitation(admin::invite(&data, &address, Terms::new(Role::Peer, 2, HOUR), &Labels::default()).unwrap())
            .to_string();
    let mut secrets = vec![secret_of(&token).to_owned(), invitation.clone()];
    secrets.extend(pem_lines(&data.join("identity.key")));
    secrets.extend(pem_lines(&data.join("cluster/authority.key")));

    let mut outputs = Vec::new();
    let client = reqwest::Client::new();
    for path in ["/tokens", "/users", "/topology", "/recording", "/events", "/ready", "/openapi.json", "/nowhere"] {
        let response = client.get(format!("{}{path}", fleet.url)).bearer_auth(&token).send().await.unwrap();
        outputs.push(format!("{:?} {}", response.headers().clone(), response.text().await.unwrap()));
    }
    // Errors must not echo an almost valid secret.
    let almost = &invitation[..invitation.len() - 4];
    outputs.push(run(&["join", almost, "--data-dir", path_of(&data)]).1);
    outputs.push(run(&["join", &invitation, "--data-dir", path_of(&data)]).1);
    secrets.push(almost.to_owned());
    let help = Command::new(env!("CARGO_BIN_EXE_grapevine"))
        .args(["cluster", "join", "--help"])
        .env("GRAPEVINE_CLUSTER_INVITATION", &invitation)
        .output();
    outputs.push(String::from_utf8(help.unwrap().stdout).unwrap());
    let wrong = client.get(format!("{}/files", fleet.url)).bearer_auth(format!("{token}x")).send().await.unwrap();
    outputs.push(wrong.text().await.unwrap());
    outputs.push(fleet.server.stop().join("\n"));
    outputs.push(std::fs::read_to_string(data.join("audit.log")).unwrap());
    for secret in &secrets {
        let found = outputs.iter().find(|text| text.contains(secret.as_str()));
        assert!(found.is_none(), "{secret} leaked in {found:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openssl_client_without_certificate_is_rejected() {
    let fleet = first_member();
    let port = fleet.origin_port().await;
    let args = ["s_client", "-connect", &format!("127.0.0.1:{port}"), "-alpn", "grapevine/2", "-ign_eof"];
    let output = tokio::task::spawn_blocking({
        let args = args.map(str::to_owned);
        move || Command::new("timeout").arg("20").arg(program("openssl")).args(args).output().unwrap()
    });
    let output = output.await.unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("TLSv1.3") && text.contains("certificate required"), "{text}");
    fleet.server.process().wait_for_log("presented no certificate");
}

#[test]
fn root_refuses_another_users_symlink_to_a_data_directory() {
    const OTHER_UID: u32 = 54_321;
    require_root();
    let dir = tempfile::tempdir().unwrap();
    let [own, link] = ["own", "link"].map(|name| dir.path().join(name));
    assert_eq!(run(&["init", "--data-dir", path_of(&own)]).0, 0);
    assert_eq!(std::fs::metadata(&own).unwrap().mode() & 0o777, 0o700, "other users could lock the directory");
    symlink(&own, &link).unwrap();
    lchown(&link, Some(OTHER_UID), None).unwrap();
    for path in [&link, &link.join("")] {
        let (code, output) = run(&["init", "--data-dir", path_of(path)]);
        assert!(code == 2 && output.contains("belongs to another user"), "{output}");
    }
}
