//! Messages lead somewhere: the commands that they suggest work as printed.

use std::process::Command;
use std::sync::LazyLock;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::{Process, binary};
use rustix::process::Signal;
use shared::wire::accounts::UserRole;
use shared::wire::fleet::MachineState;
use shared::wire::rest::FileOut;

use crate::access::add_user_with_token;
use crate::demo;

static CLOSED_URL: LazyLock<String> = LazyLock::new(|| format!("127.0.0.1:{}", free_ports::<1>()[0]));

/// A shell in a workspace. A command without `--url` finds no server.
pub(crate) struct Terminal<'a>(pub(crate) &'a Workspace);

impl Terminal<'_> {
    fn command(&self, line: &str) -> Command {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", line]).current_dir(self.0.path("")).env_clear();
        shell.env("PATH", binary().parent().unwrap()).env("GRAPEVINE_URL", &*CLOSED_URL);
        shell.env("XDG_CACHE_HOME", self.0.path("cache"));
        shell
    }

    /// Asserts the exit status, and returns standard error followed by standard output.
    #[track_caller]
    pub(crate) fn run(&self, status: i32, line: &str) -> String {
        let outcome = Outcome::from(self.command(line).output().unwrap());
        assert_eq!(outcome.status, Some(status), "{line}: {outcome:#?}");
        outcome.stderr + outcome.stdout.as_str()
    }

    fn start(&self, line: &str) -> Process {
        Process::start_via(self.command(&format!("exec {line} >&2")), &[])
    }
}

/// Returns the first suggestion of `command` in `text`.
#[track_caller]
pub(crate) fn hint<'a>(text: &'a str, command: &str) -> &'a str {
    let found = text.split('`').find(|span| span.starts_with(&format!("grapevine {command}")));
    found.unwrap_or_else(|| panic!("{command} is not suggested in {text}"))
}

fn site(fleet: &Fleet) -> Workspace {
    let workspace = Workspace::new(fleet);
    workspace.write("site/healthz", "ok");
    workspace
}

#[test]
fn hints_repeat_the_data_directory() {
    let workspace = Workspace::offline();
    let terminal = Terminal(&workspace);
    let created = terminal.run(0, "grapevine cluster init office --data-dir 'my data'");
    terminal.run(0, created.lines().find_map(|line| line.strip_prefix("Back up the CA:")).unwrap());
    let refusal = terminal.run(2, "grapevine cluster retire nobody --data-dir 'my data'");
    terminal.run(0, hint(&refusal, "cluster members"));
}

#[test]
fn server_without_accounts_needs_an_owner_or_a_user() {
    let fleet = Fleet::open(0, &[]);
    let workspace = site(&fleet);
    let run = |status, args: &str| Terminal(&workspace).run(status, &format!("grapevine {args} --url {}", fleet.url));
    workspace.run("push site");
    for args in ["ls", "ls si", "ls alice/si"] {
        assert!(run(0, args).contains("alice/site  v1"), "{args}");
    }
    assert!(!run(0, "ls other").contains("alice/site"));
    for command in ["push", "pull", "history", "diff", "rollback", "policy", "rollout pause", "lock", "rm"] {
        let refusal = run(1, &format!("{command} site"));
        assert!(refusal.contains("pass --user") && !refusal.contains("authentication"), "{refusal}");
    }
    assert!(run(2, "push site --name web/nginx").contains("--user"));

    workspace.write("site/page", "two");
    run(0, "pull alice/site copy");
    run(0, "promote alice/site prod --user alice");
    for command in ["push site --name", "history", "diff", "rollback", "policy", "trace", "rm"] {
        run(0, &format!("{command} alice/site"));
    }
}

#[tokio::test]
async fn files_with_one_name_are_listed_with_a_way_to_choose() {
    let fleet = Fleet::open(1, &[]);
    let workspace = Workspace::new(&fleet);
    let terminal = Terminal(&workspace);
    let older = fleet.upload("README.md", b"1").await;
    let newer = fleet.upload("README.md", b"2").await;
    let unique = fleet.upload("unique", b"3").await;
    for args in ["status README.md --wait", "status --wait", "ls", "ls READ --user alice", "ls --all"] {
        let text = terminal.run(0, &format!("grapevine {args} --url {}", fleet.url));
        assert_eq!(text.matches("README.md").count(), 2, "{text}");
        assert_eq!(text.contains("unique"), !args.contains("READ"), "{text}");
        assert!(text.contains(&format!("{} (oldest)", older.id)) && !text.contains(&unique.id), "{text}");
        assert!(terminal.run(0, &format!("{} --json", hint(&text, "status"))).contains(&newer.id));
    }
    assert_eq!(workspace.json::<Vec<FileOut>>("ls READ").len(), 1);
    assert!(!workspace.run("ls EAD").contains("README.md"));
    workspace.refuses("status README.md --json", "use an ID");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn hints_lead_through_a_rollout() {
        let (fleet, _) = demo::start(1).await;
        let url = &fleet.url;
        let workspace = site(&fleet);
        let terminal = Terminal(&workspace);
        terminal.run(0, &format!("grapevine policy demo/site --soak 1h --url {url}"));
        let pushed = terminal.run(0, &format!("grapevine push site --user demo --detach --url {url}"));
        let status = terminal.start(hint(&pushed, "status"));
        status.wait_for_log("passed on 0 of 1 machine; trying web-1");

        let paused = terminal.run(0, &format!("grapevine rollout pause demo/site --url {url}"));
        terminal.run(0, hint(&paused, "rollout resume"));
        let history = terminal.run(0, &format!("grapevine history demo/site --url {url}"));
        terminal.run(0, hint(&history, "diff"));
        assert!(terminal.run(1, hint(&history, "status")).contains("site: stage 1"));

        status.signal(Signal::INT);
        let interrupted = status.wait_for_log("the rollout continues");
        assert_eq!(status.wait().code(), Some(130));
        assert!(terminal.run(0, hint(&interrupted, "rollout abort")).contains("demo aborted it"));
    }

    #[test]
    fn hints_quote_names_and_repeat_settings_but_no_secrets() {
        let fleet = Fleet::open(0, &[]);
        let url = &fleet.url;
        let workspace = site(&fleet);
        let terminal = Terminal(&workspace);
        workspace.write("client.toml", format!("[rollback]\nurl = '{url}'\nuser = 'ci'"));
        for name in ["site", "\"it's \\$5; really\"", "-x"] {
            terminal.run(0, &format!("grapevine push site --name={name} --user ci --url {url}"));
            let refusal =
                terminal.run(2, &format!("GRAPEVINE_URL= grapevine rollback --to 9 --config client.toml -- {name}"));
            assert!(terminal.run(0, hint(&refusal, "history")).contains("v1"));
        }
        for (args, list) in [("pull typo --user ci", "ls"), ("pull ci/typo", "ls"), ("machines hold typo", "machines")]
        {
            terminal.run(0, hint(&terminal.run(2, &format!("grapevine {args} --url {url}")), list));
        }
        let refusal = terminal.run(2, &format!("grapevine pull ci/typo --url ann:secret@127.0.0.1:{}", fleet.port));
        assert!(!hint(&refusal, "ls").contains("secret"), "{refusal}");

        let token = add_user_with_token(fleet.server.dir(), "oncall", UserRole::Admin);
        let refusal = terminal.run(2, &format!("grapevine rollback ci/site --to 9 --url {url} --token {token}"));
        assert!(!refusal.contains(&token), "{refusal}");
        terminal.run(0, &hint(&refusal, "history").replace("TOKEN", &token));
        for args in ["ls", "history ci/site", "trace ci/site"] {
            assert!(terminal.run(1, &format!("grapevine {args} --url {url}")).contains("requires authentication"));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn push_skips_stopped_peers_that_would_not_store_it_and_shows_each_step_once() {
        let (fleet, _) = demo::start(2).await;
        let workspace = site(&fleet);
        let terminal = Terminal(&workspace);
        for (name, flags) in [("plain", ""), ("selective", "--data-dir machine --export files --content '*.md'")] {
            let peer = terminal
                .start(&format!("grapevine peer --port 0 --peer {} --machine-name {name} {flags}", fleet.server.addr));
            fleet.wait_for_machine(name, MachineState::Online).await;
            workspace.run("status site --user demo --wait 1m");
            peer.signal(Signal::INT);
            fleet.wait_for_machine(name, MachineState::Stopped).await;
        }

        workspace.run("policy site --user demo --soak 1s");
        let Outcome { stdout, stderr, .. } = workspace.expect(0, "push site --user demo --wait 1m");
        assert!(stdout.starts_with("site v2: 2 of 2 machines done"), "{stdout}");
        assert_eq!(stderr.matches("passed on 0 of 2").count(), 1, "{stderr}");
        assert!(!stderr.contains("forget"), "{stderr}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failed_single_run_is_not_skipped() {
        let fleet = Fleet::open(1, &[]);
        let workspace = site(&fleet);
        workspace.run("push site/healthz --wait 1m");
        let flags = "--port 0 --machine-name job --data-dir job --on-held /bin/false --once";
        Terminal(&workspace).run(1, &format!("grapevine peer --peer {} {flags}", fleet.server.addr));

        fleet.wait_for_machine("job", MachineState::Stopped).await;
        assert!(workspace.expect(1, "status healthz").stdout.contains("1 of 2 machines done"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn wait_names_an_absent_machine_and_the_remedy_at_once() {
        let (fleet, _) = demo::start(1).await;
        let workspace = site(&fleet);
        let terminal = Terminal(&workspace);
        let mut mirror = fleet.peer("mirror", &[]);
        fleet.wait_for_machine("mirror", MachineState::Online).await;
        mirror.stop();
        fleet.wait_for_machine("mirror", MachineState::Stopped).await;
        assert!(!workspace.expect(0, "push site --name other --wait --min 1").stderr.contains("forget"));

        workspace.run("policy site --user demo --soak 1h");
        let start = |args: &str| terminal.start(&format!("grapevine {args} --wait 1h --url {}", fleet.url));
        let _unfinished = ["status", "push site --user demo"].map(|args| {
            let wait = start(args);
            wait.wait_for_log("waiting for mirror, which is stopped");
            wait
        });
        let waits = ["status other", "push site --name alice/other --min 100%"].map(start);
        let [warning, _] = waits.each_ref().map(|wait| wait.wait_for_log("waiting for mirror"));

        terminal.run(0, hint(&warning, "machines forget"));
        for wait in waits {
            wait.wait_for_log("1 of 1 machine");
            assert_eq!(wait.count("waiting for mirror"), 1);
            assert!(wait.wait().success());
        }
    }

    #[test]
    fn demonstration_says_how_to_use_it_and_how_to_start_afresh() {
        for is_on_path in [true, false] {
            let workspace = Workspace::offline();
            let terminal = Terminal(&workspace);
            let prefix = if is_on_path { "" } else { "PATH=/nowhere;" };
            let flags = "--demo --peers 1 --port 0 --peer-port 0";
            let server = Process::start_via(
                terminal.command(&format!("{prefix} exec '{}' serve {flags}", binary().display())),
                &[],
            );
            assert!(
                server.wait_for_log("to start afresh").contains(workspace.path("grapevine-data").to_str().unwrap())
            );
            assert_eq!(server.count("user add"), 0);

            let line = server.wait_for_log("in another terminal");
            let (_, export) = line.split_once("terminal: ").unwrap();
            assert_eq!(export.contains("PATH="), !is_on_path);
            assert!(terminal.run(0, &format!("{prefix} {export}; grapevine ls")).contains("demo/site"));
        }
    }
}
