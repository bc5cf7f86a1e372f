//! `grapevine config check DIR`.

use grapevine_testbed::client::Workspace;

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
    workspace.write("fleet/apps/shop.toml", SHOP);
    workspace.refuses("config check fleet", "apps/shop.toml is in a subdirectory");
    workspace.refuses("config check absent --label a=b", "absent does not exist");
}
