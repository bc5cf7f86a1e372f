//! `grapevine config check DIR`.

use std::process::Command;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::process::binary;

const SHOP: &str = "[[peer.deploy]]\nname = 'ci/shop'\npath = '/srv/shop'\n";

#[test]
fn lists_what_a_machine_would_deploy() {
    let workspace = Workspace::offline();
    let keys = "labels = ['Role=web', 'env=prod']\ncanary = 'track=canary'\nafter = 'ops/unit'\nreload = ['true']";
    workspace.write("fleet/shop.TOML", format!("\u{feff}{SHOP}{keys}").replace('\n', "\r\n"));
    workspace.write("fleet/unit.toml", "peer.deploy = ['ops/unit=/srv/unit']");
    // The programs and users of other machines need not exist, and their paths do not conflict.
    workspace.write("fleet/db.toml", format!("{SHOP}labels = 'role=db'\nreload = 'absent'\nowner = 'absent'"));
    for ignored in ["README.md", ".hidden.toml", "old/shop.toml.txt", ".git/shop.toml"] {
        workspace.write(&format!("fleet/{ignored}"), "not TOML");
    }
    assert_eq!(
        workspace.run("config check fleet --label role=web,env=prod --label track=canary"),
        "shop.TOML: ci/shop at /srv/shop, after ops/unit, as a canary\nunit.toml: ops/unit at /srv/unit\n\
         fleet is valid: a machine with env=prod,role=web,track=canary gets 2 deployments.\n"
    );
    assert!(workspace.run("config check fleet").ends_with("a machine without labels gets 1 deployment.\n"));
    workspace.refuses("config check fleet --label role=db", "db.toml at line 5: reload: absent: program not found");
}

#[test]
fn errors_name_the_file_and_the_line() {
    let workspace = Workspace::offline();
    workspace.write("fleet/README.md", "");
    workspace.refuses("config check fleet", "no *.toml file");
    let other = "[[peer.deploy]]\nname = 'ci/db'\npath = '/srv/db'\n";
    for (text, reason) in [
        ("[serve]\nport = 1".to_owned(), "a.toml at line 1: expected only [[peer.service]] and [[peer.deploy]]"),
        ("[peer]\nconfig-from = 'a/b'".to_owned(), "a.toml at line 2: expected only"),
        (format!("{SHOP}labels = ''"), "a.toml at line 4: labels: \"\" is not a label"),
        (format!("{SHOP}labels = []"), "a.toml at line 4: labels:"),
        (format!("{SHOP}labels = 'a=b'\nhelth = 'true'"), "a.toml at line 5: unknown key"),
        (format!("{SHOP}reload = './restart'"), "a.toml at line 4: reload: expected an absolute path"),
        (SHOP.replace("/srv/", ""), "a.toml at line 3: path: expected an absolute path"),
        (format!("{SHOP}{SHOP}"), "a.toml at line 4: the deployment paths"),
        (
            format!("{SHOP}after = 'ci/db'"),
            "a.toml at line 4: after: ci/shop waits for ci/db, which this machine does not",
        ),
        (format!("{SHOP}after = 'ci/shop'"), "forms a cycle"),
        (format!("{SHOP}after = 'ci/db'\n{other}after = 'ci/shop'"), "a.toml at line 5: `after` forms a cycle"),
    ] {
        workspace.write("fleet/a.toml", text);
        workspace.refuses("config check fleet", reason);
    }
    workspace.write("fleet/a.toml", SHOP);
    std::os::unix::fs::symlink("a.toml", workspace.path("fleet/b.toml")).unwrap();
    workspace.refuses("config check fleet", "b.toml must be a regular file");
    workspace.refuses("config check absent --label a=b", "absent does not exist");
}

#[test]
fn deployments_in_a_file_that_is_not_read_are_refused() {
    for (name, problem) in [
        ("apps/shop.toml", "is in a subdirectory"),
        ("apps/shop/web/deploy.TOML", "is in a subdirectory"),
        ("b.tml", "is not a *.toml file"),
        ("old/b.toml.txt", "is not a *.toml file"),
    ] {
        let workspace = Workspace::offline();
        workspace.write("fleet/a.toml", "");
        workspace.write("fleet/tools/pyproject.toml", "[project]");
        for inactive in ["README.md", "b.toml.disabled", "b.toml~", "#b.toml#", "b.toml.~1~", "b.toml.save"] {
            workspace.write(&format!("fleet/{inactive}"), SHOP);
        }
        workspace.run("config check fleet");
        workspace.write(&format!("fleet/{name}"), format!("# Shop\r\n  {SHOP}"));
        workspace.refuses("config check fleet", &format!("{name} {problem}"));
    }
}

mod slow {
    use super::*;

    #[test]
    fn files_of_the_permitted_size_get_a_verdict_within_little_memory() {
        let repeat = |count, item: &dyn Fn(usize) -> String| (0..count).map(item).collect::<String>();
        let long_key = "x".repeat(20_000);
        let service = format!("[[peer.service]]\nname = 'a'\nreload = ['true', '{}']\ndeploy = [", "x".repeat(500_000));
        let late = |n| format!("[[peer.service.deploy]]\nname = 'ci/{n}'\npath = '/srv/{n}'\ngroup = 'late'\n");
        for (text, reason) in [
            (format!("[{long_key}]\nports = [{}]", "1,".repeat(40_000)), "expected only"),
            (format!("ports = [{}]", "{a=1},".repeat(170_000)), "more than 50000 keys and values"),
            (repeat(7000, &|n| format!("k{n}{} = 1\n", ".a".repeat(60))), "more than 50000 keys and values"),
            (repeat(790, &|n| format!("k{n}{} = 1\n", ".a".repeat(60))), "expected only"),
            (repeat(5000, &|n| format!("[[peer.deploy]]\nname = 'ci/{n}'\npath = '/srv/{n}'\n")), "at most 256"),
            (format!("{service}{}]", repeat(250, &|n| format!("'ci/{n}=/srv/{n}',"))), "too many deployments"),
            (format!("[[peer.service]]\nname = 'a'\n{}", repeat(7000, &late)), "at most 256"),
        ] {
            let workspace = Workspace::offline();
            workspace.write("fleet/a.toml", text);
            let mut check = Command::new("prlimit");
            check
                .arg(format!("--data={}", 256 << 20))
                .arg(binary())
                .args(["config", "check"])
                .arg(workspace.path("fleet"));
            let outcome = Outcome::from(check.output().unwrap());
            assert!(outcome.status == Some(2) && outcome.stderr.contains(reason), "{reason}: {outcome:?}");
        }
    }
}
