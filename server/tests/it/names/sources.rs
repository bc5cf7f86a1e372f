//! What `push` takes from a directory: exclusions, symlinks and permissions.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use grapevine_control::wire::publication::PushReport;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::prerequisites::program;
use shared::wire::names::{EntryKind, EntryOut};
use shared::wire::rest::Problem;

use crate::support::disk::{Mount, require_device, small_disk};

const FILES: [&str; 6] = [".env", "app/[slug]/page", "index.html", "node_modules/a/b.js", "tls.key", "tls.pem"];

/// A server, and a workspace with the directory `site`.
struct Site {
    fleet: Fleet,
    workspace: Workspace,
}

impl Site {
    fn new(files: &[&str]) -> Self {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        for file in files {
            workspace.write(&format!("site/{file}"), file);
        }
        Self { fleet, workspace }
    }

    /// These tests show which entries the exclusions leave, so a secret among them must not stop the push.
    fn push(&self, flags: &[&str]) -> Command {
        let mut command = self.workspace.command("push site --public --json");
        command.args(flags);
        command
    }

    /// Runs a push. Returns those of `files` that it did not publish, and its warnings.
    async fn omitted<'a>(&self, push: &mut Command, files: &[&'a str]) -> (Vec<&'a str>, String) {
        let outcome = Outcome::from(push.output().unwrap());
        assert_eq!(outcome.status, Some(0), "{push:?}: {outcome:?}");
        let report: PushReport = serde_json::from_str(&outcome.stdout).unwrap();
        let entries: Vec<EntryOut> = self.fleet.get(&format!("/files/{}/entries", report.published.file.id)).await;
        let is_omitted =
            |file: &&str| !entries.iter().any(|entry| entry.path == *file && entry.kind == EntryKind::File);
        (files.iter().copied().filter(is_omitted).collect(), outcome.stderr)
    }

    fn link(&self, path: &str, target: &str) {
        symlink(target, self.workspace.path(path)).unwrap();
    }

    fn warnings(&self, args: &str) -> Vec<String> {
        self.workspace.expect(0, args).stderr.lines().map(str::to_owned).collect()
    }
}

#[tokio::test]
async fn tracked_files_that_gitignore_leaves_out_are_named() {
    let site = Site::new(&["app.js", "build/kept.js", "build/other.js", "old.log", "vendor.log"]);
    site.workspace.write("site/.gitignore", "build/\n*.log\n");
    for args in ["init --quiet", "add --force app.js build/kept.js old.log vendor.log"] {
        let mut git = Command::new(program("git"));
        assert!(
            git.env_remove("GIT_DIR")
                .args(args.split(' '))
                .current_dir(site.workspace.path("site"))
                .status()
                .unwrap()
                .success()
        );
    }
    let warnings = site.warnings("push site --exclude .git,old.log --exclude-from site/.gitignore");
    assert!(
        warnings[0].contains("that git tracks, but that a .gitignore rule leaves out: build/kept.js, vendor.log;"),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn refusal_under_json_is_a_problem_object() {
    let site = Site::new(&["index.html"]);
    site.workspace.run("push site");
    for (args, status, kind) in [
        ("push absent --json", 2, "bad-input"),
        ("push site --json --no-such-flag", 2, "bad-input"),
        ("rollout resume site --json", 2, "rejected"),
        ("ls --json --retry-for 0 --url http://127.0.0.1:1", 1, "unavailable"),
        ("machines hold web-1 --json --url http://127.0.0.1:1", 1, "unavailable"),
    ] {
        let outcome = site.workspace.expect(status, args);
        let problem: Problem = serde_json::from_str(&outcome.stdout).unwrap();
        assert_eq!(problem.kind, format!("urn:grapevine:problem:{kind}"), "{outcome:?}");
        assert_eq!(outcome.stderr, format!("grapevine: error: {}\n", problem.detail));
    }
}

#[tokio::test]
async fn exclusions_work_as_a_shell_user_types_them() {
    let site = Site::new(&FILES);
    let absolute = site.workspace.path("site/node_modules").display().to_string();
    for (pattern, expected) in [
        ("*.{key,pem}", &["tls.key", "tls.pem"][..]),
        (".env, *.key", &[".env", "tls.key"]),
        ("tls.[^k]*", &["tls.pem"]),
        (".env ", &[".env"]),
        ("site/node_modules/", &["node_modules/a/b.js"]),
        ("./site/*.{key,pem}", &["tls.key", "tls.pem"]),
        (&absolute, &["node_modules/a/b.js"]),
        ("site/app/[slug]/", &["app/[slug]/page"]),
    ] {
        for push in [&mut site.push(&["--exclude", pattern]), site.push(&[]).env("GRAPEVINE_EXCLUDE", pattern)] {
            assert_eq!(site.omitted(push, &FILES).await, (expected.to_vec(), String::new()), "{pattern}");
        }
    }
    let (omitted, warning) = site.omitted(&mut site.push(&["--exclude", ".evn,*.key"]), &FILES).await;
    assert_eq!(omitted, ["tls.key"]);
    assert_eq!(warning, "grapevine: warning: exclusions that match nothing: .evn; check their spelling\n");
}

#[tokio::test]
async fn pattern_with_two_meanings_is_refused() {
    let files = ["a", "a,b", "local.py", "site/local.py", "{{name}}"];
    let site = Site::new(&files);
    for pattern in ["a,b", "site/local.py"] {
        site.workspace
            .refuses(&format!("push site --exclude {pattern}"), "matches some entries as written, and others");
    }
    for (pattern, expected) in [("/site/local.py", "site/local.py"), ("{{name}}", "{{name}}")] {
        assert_eq!(
            site.omitted(&mut site.push(&["--exclude", pattern]), &files).await,
            (vec![expected], String::new())
        );
    }
}

#[tokio::test]
async fn exclude_from_follows_gitignore_rules_in_any_encoding() {
    let site = Site::new(&FILES);
    let rules = "tls.*\n# index.html\n\n!*.pem\nnode_modules/  \nindex.html/\n/page\n/site/.env\n";
    let windows = format!("\u{feff}{}", rules.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [rules.into(), windows.into_bytes(), utf16] {
        site.workspace.write("ignored", &bytes);
        let result = site.omitted(&mut site.push(&["--exclude-from", "ignored"]), &FILES).await;
        assert_eq!(result, (vec![".env", "node_modules/a/b.js", "tls.key"], String::new()));
    }
    site.workspace.write("ignored", "absent");
    assert!(site.warnings("push site --public --exclude-from ignored")[0].contains("nothing: --exclude-from ignored"));
    for rule in ["[z-a]", "- tls.key", "+ index.html", "(?i)TLS.key"] {
        site.workspace.write("ignored", format!("a\n{rule}"));
        site.workspace.refuses("push site --exclude-from ignored", "ignored: line 2");
    }
    site.workspace.write("site/.gitignore", "- tls.key");
    site.workspace.run("push site --exclude-from site/.gitignore");
    site.workspace.refuses("push site --exclude-from absent", "failed to read the exclusions in absent");
}

#[test]
fn new_links_that_leave_the_directory_must_be_kept_or_followed() {
    let site = Site::new(&["config.json"]);
    site.workspace.write("blobs/1f2e", "weights");
    for shard in 0..20 {
        site.link(&format!("site/model-{shard:02}"), "../blobs/1f2e");
    }
    site.link("site/alias", "config.json");
    site.link("site/store", "../blobs");
    site.workspace
        .refuses("push site", "model-02 -> ../blobs/1f2e and 18 more. Nothing was published; pass --follow-links");
    assert_eq!(site.warnings("push site --keep-links"), [""; 0]);
    site.workspace.write("site/config.json", "changed");
    assert_eq!(site.warnings("push site"), [""; 0]);
    site.link("site/own", site.workspace.path("site/config.json").to_str().unwrap());
    site.workspace.refuses("push site", "dead on the machines: own -> /");
    fs::remove_file(site.workspace.path("site/own")).unwrap();
    site.workspace.run("pull site kept");
    assert_eq!(site.workspace.path("kept/store").read_link().unwrap(), Path::new("../blobs"));

    assert_eq!(site.warnings("push site --follow-links"), [""; 0]);
    let without_store = "push site --name small --follow-links --exclude store/";
    assert_eq!(site.warnings(without_store), [""; 0]);
    fs::remove_dir_all(site.workspace.path("blobs")).unwrap();
    site.workspace.run("pull site followed");
    let contents = ["model-19", "store/1f2e", "alias"].map(|path| site.workspace.read(&format!("followed/{path}")));
    assert_eq!(contents, ["weights", "weights", "changed"]);
}

#[test]
fn dead_links_are_reported_and_cycles_are_not_followed() {
    let site = Site::new(&["dir/page"]);
    site.link("site/page", "dir/page");
    assert_eq!(site.warnings("push site"), [""; 0]);
    assert!(site.warnings("push site --exclude dir")[0].contains("missing or excluded: page -> dir/page"));
    for (target, reason) in [("absent", "does not exist"), ("link", "cycle"), ("..", "cycle"), ("../..", "cycle")] {
        site.link("site/dir/link", target);
        site.workspace.refuses("push site --follow-links", reason);
        site.workspace.refuses("push site --follow-links", "\"dir/link\"");
        site.workspace.run("push site --follow-links --exclude link");
        assert_eq!(site.warnings("push site --keep-links").is_empty(), target.starts_with(".."), "{target}");
        fs::remove_file(site.workspace.path("site/dir/link")).unwrap();
    }
}

#[test]
fn private_entries_are_reported() {
    let site = Site::new(&["page"]);
    for (root, page, expected) in [
        (0o700, 0o600, Some("only their owner can read: . (0700), page (0600);")),
        (0o744, 0o644, Some("only their owner can read: . (0744);")),
        (0o750, 0o640, None),
    ] {
        fs::set_permissions(site.workspace.path("site"), Permissions::from_mode(root)).unwrap();
        fs::set_permissions(site.workspace.path("site/page"), Permissions::from_mode(page)).unwrap();
        let warnings = site.warnings("push site");
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{warnings:?}");
        assert!(expected.is_none_or(|text| warnings[0].contains(text)), "{warnings:?}");
    }
}

#[test]
fn other_users_may_write_only_to_sticky_directories() {
    let site = Site::new(&["page", "tmp/note"]);
    let paths = ["", "page", "tmp"];
    for (path, mode) in paths.into_iter().zip([0o777, 0o666, 0o1777]) {
        fs::set_permissions(site.workspace.path("site").join(path), Permissions::from_mode(mode)).unwrap();
    }
    assert_eq!(site.warnings("push site"), [""; 0]);
    site.workspace.run("pull site copy");
    let mode = |path| site.workspace.path("copy").join(path).metadata().unwrap().permissions().mode() & 0o7777;
    assert_eq!(paths.map(mode), [0o775, 0o664, 0o1777]);
}

#[tokio::test]
async fn gitignore_above_the_directory_applies_from_its_own() {
    let files = [".env", "Icon/index.js", "local.ini", "vendor/jquery.js"];
    let site = Site::new(&files);
    site.workspace.write("site/.gitignore", "local.ini");
    for (name, omitted) in [(".gitignore", ".env"), ("rules", "vendor/jquery.js")] {
        site.workspace.write(name, "*/.env\n!/.env\n/vendor\nIcon\r\r\n");
        assert_eq!(site.omitted(&mut site.push(&["--exclude-from", name]), &files).await.0, [omitted]);
    }
}

#[test]
fn gitignore_files_that_git_would_read_differently_are_reported() {
    let site = Site::new(&[".env", "app.js", "logs/today", "static/main.js"]);
    for (path, text) in [
        (".git/HEAD", ""),
        (".gitignore", ".env"),
        ("site/.gitignore", "*.pyc"),
        ("site/logs/.gitignore", "today\n*.js"),
    ] {
        site.workspace.write(path, text);
    }
    site.workspace.refuses("push site --exclude-from site/.gitignore", "logs/today (which another .gitignore ignores)");
    site.workspace.run("push site --public");
    let warnings = site.warnings("push site --exclude-from site/logs/.gitignore");
    assert!(matches!(&warnings[..], [only] if only.contains("unlike in git: site/logs/.gitignore;")), "{warnings:?}");
    site.workspace.write(".gitignore", "*.{pem,key}\n./.env\nlogs");
    let warnings = site.warnings("push site --exclude-from .gitignore");
    assert!(matches!(&warnings[..], [only] if only.contains("literally: *.{pem,key}, ./.env;")), "{warnings:?}");
}

#[test]
fn hard_links_by_another_job_do_not_fail_a_push() {
    let site = Site::new(&["page"]);
    site.workspace.write("site/module", vec![1; 2 << 20]);
    let mut push = site.push(&[]).stdout(Stdio::null()).spawn().unwrap();
    while push.try_wait().unwrap().is_none() {
        fs::hard_link(site.workspace.path("site/module"), site.workspace.path("link")).unwrap();
        fs::remove_file(site.workspace.path("link")).unwrap();
    }
    assert!(push.wait().unwrap().success());
    site.workspace.run("pull site copy");
    assert!(fs::read(site.workspace.path("copy/module")).unwrap() == vec![1; 2 << 20]);
}

#[test]
fn cached_attributes_do_not_hide_a_change() {
    let Some(mount) = small_disk(1) else { return };
    require_device("/dev/fuse");
    let site = Site::new(&["page"]);
    site.workspace.write("site/weights", vec![1; 3 << 20]);
    let _mounted = Mount::new(
        Command::new(program("bindfs")).args(["-o", "attr_timeout=600"]).arg(site.workspace.path("site")),
        &mount,
    );
    let push = format!("push {} --name site", mount.display());
    site.workspace.run(&push);
    File::options()
        .write(true)
        .open(site.workspace.path("site/weights"))
        .unwrap()
        .write_all_at(b"new", 1 << 20)
        .unwrap();
    site.workspace.run(&push);
    site.workspace.run("pull site copy");
    assert_eq!(site.workspace.read("copy/weights"), site.workspace.read("site/weights"));
}
