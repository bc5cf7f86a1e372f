//! What `push` refuses to send to every machine.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::{Fleet, form};
use grapevine_testbed::proxy::Proxy;
use reqwest::Method;
use shared::wire::accounts::UserRole;
use shared::wire::rest::FileOut;

use crate::access::add_user_with_token;
use crate::safe_defaults::{get_as, run_as};

const KEY: &str = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEI\n-----END PRIVATE KEY-----\n";

#[test]
fn git_is_left_out_unless_it_is_asked_for() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    let paths = [".git/HEAD", "lib/.git", ".github/ci.yml"];
    for path in paths {
        workspace.write(&format!("site/{path}"), "text");
    }

    for (flag, copy, expected) in [("", "a", [false, false, true]), (" --keep-git", "b", [true; 3])] {
        let said = workspace.expect(0, &format!("push site{flag}")).stderr;
        assert_eq!(said.contains("left out .git; pass --keep-git"), flag.is_empty(), "{said}");
        workspace.run(&format!("pull site {copy}"));
        assert_eq!(paths.map(|path| workspace.path(copy).join(path).exists()), expected);
    }
}

#[test]
fn secret_needs_one_decision_before_anything_is_sent() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    for path in ["index.html", ".env.example"] {
        workspace.write(&format!("site/{path}"), "harmless");
    }
    workspace.write("site/node_modules/tls/test.pem", KEY);
    workspace.write("site/.env.production", "PASSWORD=hunter2");
    workspace.write("site/tls/site.pem", KEY);

    let proxy = Proxy::recording(fleet.port);
    let refusal = "site has no readers, so every machine would get .env.production, tls/site.pem (a private key). \
                   Nothing was published; pass --exclude to leave a path out, or --readers to choose the machines, or --public";
    for flag in ["", " --dry-run"] {
        workspace.refuses(&format!("push site{flag} --url http://127.0.0.1:{}", proxy.port), refusal);
    }
    assert_eq!(["/checks", "hunter2", "harmless"].map(|text| proxy.contains(text)), [true, false, false]);
    assert_eq!(workspace.json::<Vec<FileOut>>("ls"), []);

    workspace.run("push site --name private --readers role=web");
    workspace.run("push site --exclude .env.production,tls");
    // Readers cannot be added to an artifact that has been public.
    workspace.refuses("push site", "pass --exclude to leave a path out, or --public");
    workspace.run("push site --public");
    workspace.write("site/tls/site.pem", KEY.replace("MC4C", "MC4D"));
    workspace.run("push site");

    workspace.write("site/tls/second.pem", KEY);
    workspace.refuses("push site", "would get tls/second.pem (a private key). Nothing");
    workspace.run("push site --name private");
}

#[test]
fn single_file_is_judged_by_its_name_content_and_mode() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("prod.env", "PASSWORD=hunter2");
    workspace.write("tls", KEY);
    workspace.write("notes", "private");
    fs::set_permissions(workspace.path("notes"), Permissions::from_mode(0o600)).unwrap();

    for (file, reason) in [("prod.env", ""), ("tls", " (a private key)"), ("notes", " (which only its owner can read)")]
    {
        workspace
            .refuses(&format!("push {file}"), &format!("get {file}{reason}. Nothing was published; pass --public"));
        workspace.run(&format!("push {file} --public"));
        workspace.run(&format!("push {file}"));
    }
}

#[test]
fn secret_does_not_hide_behind_a_placeholder_or_a_symlink() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("site/.env", "");
    workspace.run("push site");
    workspace.write("site/.env", "PASSWORD=hunter2");
    workspace.refuses("push site", "would get .env. Nothing");

    workspace.write("other/page", "text");
    symlink("../site/.env", workspace.path("other/settings")).unwrap();
    workspace.refuses("push other --follow-links", "would get settings. Nothing");
    workspace.write(".aws/credentials", "text");
    workspace.refuses("push .aws/credentials", "would get .aws/credentials. Nothing");
}

#[test]
fn ignored_directory_needs_one_decision() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    for (path, text) in [(".gitignore", "*.log"), ("venv/.gitignore", "lib*"), ("venv/lib/liba", "")] {
        workspace.write(&format!("site/{path}"), text);
    }
    let push = "push site --exclude-from site/.gitignore";
    workspace.refuses(push, "would get venv/lib (which another .gitignore ignores). Nothing");
    workspace.run(&format!("{push} --public"));

    workspace.write("site/venv/lib/libb", "");
    workspace.run(push);
}

#[test]
fn cache_hides_no_key_that_replaces_a_searched_file() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("site/large", vec![0; 1 << 20]);
    workspace.write("site/7", "x".repeat(KEY.len()));
    workspace.run("push site");
    assert!(workspace.path("cache").exists());
    workspace.run("push site --name copy");

    workspace.write("site/7", KEY);
    workspace.refuses("push site --name third", "would get 7 (a private key). Nothing");
}

#[test]
fn misspelt_exclusion_publishes_nothing() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    for path in ["config/secrets.yaml", "Dump", ".venv/python", "build"] {
        workspace.write(&format!("site/{path}"), "text");
    }

    for pattern in ["secrets.yml", "secrets.ymal", "/config/secret.yaml", "dump"] {
        workspace.refuses(&format!("push site --exclude {pattern}"), "(whose exclusion is misspelt). Nothing");
    }
    workspace.run("push site --exclude .env,build/,/secrets.yaml,node_modules");
}

#[test]
fn empty_restriction_is_refused() {
    let fleet = Fleet::open(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("page", "text");
    workspace.run("user add ci --role admin --data-dir data");

    for (args, variable) in [
        ("push page", "GRAPEVINE_PUSH_READERS"),
        ("push page", "GRAPEVINE_DRY_RUN"),
        ("token create ci --data-dir data", "GRAPEVINE_TOKEN_SCOPE"),
    ] {
        let outcome = Outcome::from(workspace.command(args).env(variable, "").output().unwrap());
        assert!(outcome.status == Some(2) && outcome.stderr.contains(&format!("{variable} is empty")), "{outcome:?}");
    }
    workspace.write("empty.toml", "[push]\nreaders = []");
    workspace.refuses("push page --config empty.toml", "`readers` in empty.toml is empty");
    assert_eq!(workspace.json::<Vec<FileOut>>("ls"), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_name_cannot_spell_another_users_artifact() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    let ann = add_user_with_token(fleet.server.dir(), "ann", UserRole::User);
    let bob = add_user_with_token(fleet.server.dir(), "bob", UserRole::User);
    workspace.write("settings", "PASSWORD=hunter2");
    run_as(&workspace, &ann, 0, "push settings --readers env=prod");
    run_as(&workspace, &bob, 0, "push settings --name draft");

    for args in ["push settings --name ann/settings", "promote draft ann/settings"] {
        let said = run_as(&workspace, &bob, 2, args).stderr;
        assert!(said.contains("ann/settings"), "{said}");
    }
    let request = |method, path: &str| reqwest::Client::new().request(method, format!("{}{path}", fleet.url));
    for upload in [
        request(Method::PUT, "/names/ann/settings").body("PASSWORD=new"),
        request(Method::POST, "/files").multipart(form("ann/settings", b"PASSWORD=new")),
    ] {
        assert_eq!(upload.bearer_auth(&bob).send().await.unwrap().status(), 409);
    }

    run_as(&workspace, &bob, 0, "push settings --name ann/other");
    let files: Vec<FileOut> = get_as(&fleet, &bob, "/names").await.json().await.unwrap();
    assert_eq!(files.iter().map(|file| file.filename.as_str()).collect::<Vec<_>>(), ["ann/other", "draft"]);
}
