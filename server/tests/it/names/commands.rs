//! `push`, `pull`, `ls`, `rm`, `history` and `rollback`, without waiting.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use grapevine_control::wire::publication::PushReport;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use shared::wire::rest::FileOut;

#[test]
fn directory_round_trips_without_its_excluded_entries() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    for name in ["site/bin/run.sh", "site/.htaccess", "site/.git/config", "site/logs/a.log"] {
        workspace.write(name, name);
    }
    fs::set_permissions(workspace.path("site/bin/run.sh"), Permissions::from_mode(0o750)).unwrap();
    symlink("bin/run.sh", workspace.path("site/start")).unwrap();
    let push = "push site/ --exclude *.log";
    assert!(workspace.run(push).starts_with("site v1: published a directory of "));
    assert_eq!(workspace.run(push), "site v1: unchanged\n");

    assert_eq!(workspace.run("pull site copy"), "site v1: saved as copy\n");
    assert_eq!([workspace.read("copy/start"), workspace.read("copy/.htaccess")], ["site/bin/run.sh", "site/.htaccess"]);
    assert_eq!(workspace.path("copy/start").metadata().unwrap().permissions().mode() & 0o777, 0o750);
    assert!(!workspace.path("copy/.git").exists() && workspace.path("copy/logs").read_dir().unwrap().count() == 0);
    workspace.refuses("push site/.htaccess --name site", "site is a directory; pass --allow-kind-change");
    workspace.run("push site/.htaccess --name single");
    workspace.refuses("push site --name single", "single is a file");
    workspace.run("push site --name single --allow-kind-change");
    workspace.refuses("pull site", "not an empty directory");
    fs::create_dir(workspace.path("empty")).unwrap();
    fs::set_permissions(workspace.path("empty"), Permissions::from_mode(0o700)).unwrap();
    workspace.run("pull site empty");
    assert_eq!(workspace.path("empty").metadata().unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(workspace.read("empty/.htaccess"), "site/.htaccess");
    assert_eq!(workspace.path("").read_dir().unwrap().count(), 3, "no temporary file remains");
}

#[test]
fn unusable_sources_are_refused_in_one_line() {
    let fleet = Fleet::open(0, &["--max-upload-bytes", "1MB"]);
    let workspace = Workspace::new(&fleet);
    workspace.write("empty", "");
    workspace.write("large", vec![0; 30_000_000]);
    workspace.write("tree/tool", "x");
    fs::set_permissions(workspace.path("tree/tool"), Permissions::from_mode(0o4755)).unwrap();
    for (args, reason) in [
        ("push missing", "failed to read missing"),
        ("push empty", "--allow-empty"),
        ("push tree --exclude tool", "--allow-empty"),
        ("push - --name a", "standard input is empty"),
        ("push -", "pass --name"),
        ("push /dev/zero", "device"),
        ("push tree", "setuid"),
        ("push large", "size limit"),
        ("push empty --name ../a", "--name"),
        ("push empty --min 95% --detach", "--detach"),
        ("push empty --wait --min 0", "--min"),
        ("pull a - --json", "--json"),
    ] {
        workspace.refuses(args, reason);
    }
    assert_eq!(workspace.json::<Vec<FileOut>>("ls"), []);
    for (push, pulled) in [("push empty", "empty"), ("push tree --exclude tool", "tree")] {
        workspace.run(&format!("{push} --allow-empty"));
        workspace.run(&format!("pull {pulled} {pulled}.copy"));
    }
    assert!(workspace.path("empty.copy").is_file() && workspace.path("tree.copy").is_dir());

    let anonymous = Outcome::from(workspace.command("ls --json").env_remove("GRAPEVINE_USER").output().unwrap());
    assert!(anonymous.status == Some(1) && anonymous.stderr.contains("--user"), "{anonymous:?}");
}

mod slow {
    use super::*;

    #[test]
    fn file_has_a_history_and_rolls_back() {
        let fleet = Fleet::open(0, &["--keep-versions", "3"]);
        let (workspace, name) = (Workspace::new(&fleet), "etc/a%2F?#\\é");
        for content in ["one", "two", "three", "four"] {
            workspace.write("input", content);
            let mut push = workspace.command(&format!("push - --name {name}"));
            assert!(push.stdin(File::open(workspace.path("input")).unwrap()).output().unwrap().status.success());
        }
        let history = workspace.run(&format!("history {name}"));
        assert_eq!(
            history.lines().map(|line| line.split_whitespace().any(|word| word == "pruned")).collect::<Vec<_>>(),
            [false, false, false, false, true]
        );
        assert_eq!(workspace.run(&format!("pull {name} - --version v2")), "two");
        workspace.refuses(&format!("pull {name} --version 1"), "was pruned");
        workspace.refuses(&format!("rollback {name} --to 1"), "was pruned");
        workspace.refuses(&format!("rollback {name} --to 9"), "does not exist");

        assert_eq!(workspace.run(&format!("rollback {name}")), format!("{name} v5: published the content of v3\n"));
        symlink("input", workspace.path("link")).unwrap();
        workspace.run(&format!("pull {name} link"));
        assert_eq!(workspace.read("input"), "three");
        let report: PushReport = workspace.json(&format!("rollback {name} --to 3"));
        assert_eq!((report.published.changed, report.published.file.version, report.wait), (false, 5, None));
        assert_eq!(workspace.json::<Vec<FileOut>>(&format!("history {name}")).len(), 5);

        assert!(workspace.run("ls etc/").contains(&format!("{name}  v5")));
        assert_eq!(workspace.json::<Vec<FileOut>>("ls other"), []);
        workspace.run(&format!("rm {name}"));
        for command in ["rm", "pull", "history", "rollback"] {
            workspace.refuses(&format!("{command} {name}"), "you have no file named");
        }
    }
}
