//! Changes of a service that is already in trouble, judged by the machines that HAProxy can still use.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::{timers_divided_by, write_script};
use grapevine_testbed::process_group::ProcessGroup;
use grapevine_testbed::wait::eventually;
use rustix::process::Signal;
use serde_json::json;

const MACHINES: [&str; 3] = ["web-1", "web-2", "web-3"];

/// Takes a step, a machine and the balancer's port. nginx serves a machine while it has `running`, and lacks `drained`.
///
/// | File | Effect |
/// |---|---|
/// | `expired` | No process starts |
/// | `crash-PAGE` | A process that has read that page ends just after it has passed `ready` |
/// | `MACHINE/stale` | `health` fails until the next reload, although the machine serves |
/// | `slow` | `health` waits while the machine is drained |
const STEP: &str = r#"#!/bin/sh
cd "$(dirname "$0")/$2" || exit
is_up() { curl -fsS --noproxy '*' "http://127.0.0.1:$3/;csv" | grep -q "^site,$2,.*,UP,"; }
case $1 in
drain) touch drained; while is_up "$@"; do sleep 0.05; done ;;
undrain) rm -f drained ;;
undraind) rm -f draind ;;
reload)
    echo "$2" >>../reloads
    rm -f running stale doomed
    for page in $(cat ./*/page); do [ ! -e "../crash-$page" ] || touch doomed; done
    [ -e ../expired ] || touch running ;;
health)
    echo >>checks
    while [ -e ../slow ] && [ -e drained ]; do touch ../waiting; sleep 0.05; done
    [ -e running ] && [ ! -e stale ] ;;
ready) is_up "$@" && if [ -e doomed ]; then sleep 0.2; rm -f running; fi ;;
*) echo "unknown step $1" >&2; false ;;
esac
"#;

/// Three machines whose service was started by hand, with a limit of one machine at a time.
struct Shop {
    peers: Vec<Node>,
    _haproxy: ProcessGroup,
    _nginx: Nginx,
    workspace: Workspace,
    port: u16,
}

impl Shop {
    async fn adopt(fleet: &Fleet) -> Self {
        require(&["curl", "haproxy"]);
        let workspace = Workspace::new(fleet);
        write_script(workspace.path("step"), STEP);
        workspace.run("policy fleet --soak 0");
        let [port, backends @ ..] = free_ports::<4>();

        let mut servers = Vec::new();
        let mut haproxy = vec![format!(
            "listen site\nbind 127.0.0.1:{port}\nmode http\nstats uri /\noption httpchk GET /\ntimeout check 30s\n\
             timeout connect 30s\ntimeout client 30s\ntimeout server 30s\ndefault-server check inter 200ms fall 1 rise 1\n"
        )];
        for (name, port) in MACHINES.iter().zip(backends) {
            workspace.write(&format!("{name}/running"), "");
            let dir = workspace.path(name).display().to_string();
            let refusals = format!("if (-f {dir}/drained) {{ return 503; }} if (!-f {dir}/running) {{ return 502; }}");
            servers.push(format!("server {{ listen 127.0.0.1:{port}; {refusals} return 200; }}"));
            haproxy.push(format!("server {name} 127.0.0.1:{port}\n"));
        }
        let nginx = Nginx::start(&servers.concat(), backends[2]).await;
        workspace.write("haproxy.cfg", haproxy.concat());
        let start = format!("exec haproxy -db -f {}", workspace.path("haproxy.cfg").display());
        let haproxy = ProcessGroup::spawn(&["sh", "-c", &start], &workspace.path("haproxy.log"), &[]);

        let mut peers = Vec::new();
        for name in MACHINES {
            let machine = fleet.new_machine(name).labels(&format!("host={name}")).variables([timers_divided_by(10)]);
            peers.push(machine.flags(&["--config-from", "alice/fleet"]).start().await);
        }
        Self { peers, _haproxy: haproxy, _nginx: nginx, workspace, port }
    }

    /// Also defines the service, and publishes `pages`.
    async fn open(fleet: &Fleet, pages: &[&str]) -> Self {
        let shop = Self::adopt(fleet).await;
        shop.define(&["site"], |table| table, 0);
        for page in pages {
            shop.push("site", page, 0);
        }
        shop.take_reloads();
        shop
    }

    #[track_caller]
    fn define(&self, names: &[&str], edit: impl Fn(String) -> String, status: i32) -> String {
        for machine in MACHINES {
            let command =
                |step| format!("{step} = {}\n", json!([self.workspace.path("step"), step, machine, self.port]));
            let commands = ["drain", "undrain", "reload", "health", "ready"].map(command).concat();
            let table = |name: &&str| {
                let path = json!(self.workspace.path(machine).join(name));
                format!("[[peer.service.deploy]]\nname = 'alice/{name}'\npath = {path}\n")
            };
            let tables: String = names.iter().map(table).collect();
            let keys = "name = 'shop'\ntimeout = '5s'\npolicy = { max-parallel = 1, soak = '500ms' }";
            let service = format!("[[peer.service]]\n{keys}\nlabels = 'host={machine}'\n{commands}{tables}");
            self.workspace.write(&format!("fleet/{machine}.toml"), edit(service));
        }
        self.workspace.expect(status, "push fleet --wait 1m").stdout
    }

    #[track_caller]
    fn push(&self, name: &str, page: &str, status: i32) -> String {
        self.workspace.write(&format!("{name}/page"), format!("{page}\n"));
        self.workspace.expect(status, &format!("push {name} --wait 1m")).stdout
    }

    /// With divided timers, the peer would wait only a second for the server's orders.
    fn restart_in_real_time(&mut self, position: usize) {
        self.peers[position].variables.retain(|variable| *variable != timers_divided_by(10));
        self.peers[position].restart();
    }

    fn remove(&self, path: &str) {
        fs::remove_file(self.workspace.path(path)).unwrap();
    }

    /// Returns the machine of each reload since the last call.
    fn take_reloads(&self) -> Vec<String> {
        let reloads = self.workspace.read("reloads");
        self.workspace.write("reloads", "");
        reloads.lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn assert_one_machine_restarted(&self) -> String {
        let mut reloads = self.take_reloads();
        reloads.dedup();
        assert_eq!(reloads.len(), 1, "{reloads:?}");
        reloads.remove(0)
    }

    /// Returns the number of machines that HAProxy has had after each change.
    fn serving(&self) -> Vec<u32> {
        let count = |line: &str| line.split_once(" active and ")?.0.rsplit(' ').next()?.parse().ok();
        self.workspace.read("haproxy.log").lines().filter_map(count).collect()
    }

    #[track_caller]
    fn assert_fewest_serving(&self, expected: u32) {
        assert_eq!(self.serving().into_iter().min(), Some(expected), "{}", self.workspace.read("haproxy.log"));
    }

    fn status(&self) -> String {
        Outcome::from(self.workspace.command("status site").output().unwrap()).stdout
    }

    async fn wait_for_status(&self, text: &str) {
        eventually(&format!("the status has {text:?}"), async || self.status().contains(text)).await;
    }

    /// Begins a rollback, and returns the position of the machine that is then stuck in its health check.
    async fn stall_rollback(&self, timeout: &str) -> usize {
        self.define(&["site"], |table| table.replace("'5s'", timeout), 0);
        self.begin_slow_rollback().await
    }

    async fn begin_slow_rollback(&self) -> usize {
        self.workspace.write("slow", "");
        self.workspace.run("rollback site --to 1 --detach");
        eventually("a machine is starting", async || self.workspace.path("waiting").exists()).await;
        let first = self.assert_one_machine_restarted();
        MACHINES.iter().position(|name| *name == first).unwrap()
    }
}

#[tokio::test]
async fn rollback_takes_one_machine_at_a_time_although_health_fails_everywhere() {
    let fleet = Fleet::cluster(0, &[]);
    let shop = Shop::open(&fleet, &["one", "two"]).await;

    for name in MACHINES {
        shop.workspace.write(&format!("{name}/stale"), "");
    }
    shop.wait_for_status("3 failed").await;
    shop.workspace.run("rollback site --to 1 --wait 1m");
    shop.assert_fewest_serving(2);
}

/// A drained machine restarts after `damage` to the directory of its releases.
async fn restart_holder_after(damage: fn(&Path) -> io::Result<()>) {
    let fleet = Fleet::cluster(0, &[]);
    let mut shop = Shop::open(&fleet, &["one", "two"]).await;
    let first = shop.stall_rollback("'2m'").await;
    let name = MACHINES[first];

    shop.peers[first].kill();
    damage(&shop.workspace.path(name).join(".site.releases")).unwrap();
    shop.peers[first].restart();
    eventually("a machine restarts", async || !shop.workspace.read("reloads").is_empty()).await;
    assert_eq!(shop.assert_one_machine_restarted(), name);

    shop.remove("slow");
    shop.wait_for_status("3 of 3").await;
    shop.assert_fewest_serving(2);
}

/// A peer dies in its turn, the operator runs `commands` for it, and its service returns to the balancer. When the peer
/// starts again, another machine is drained.
async fn return_after(commands: &[&str]) {
    let fleet = Fleet::cluster(0, &[]);
    let mut shop = Shop::open(&fleet, &["one", "two"]).await;
    let first = shop.stall_rollback("'2m'").await;
    let name = MACHINES[first];
    shop.peers[first].kill();
    shop.remove(&format!("{name}/drained"));
    eventually("it serves", async || shop.serving().last() == Some(&3)).await;
    shop.wait_for_status(&format!("blocked by {name} (offline")).await;

    for command in commands {
        shop.workspace.run(&format!("machines {command} {name}"));
        eventually("the next machine has its turn", async || !shop.workspace.read("reloads").is_empty()).await;
    }
    shop.restart_in_real_time(first);
    shop.peers[first].process().wait_for_log("has lost its turn");

    shop.remove("slow");
    shop.workspace.run("status site --wait 1m");
    shop.assert_fewest_serving(2);
    assert_eq!(shop.take_reloads().contains(&name.to_owned()), commands != ["hold"]);
}

/// The hosts share a database. The one that took the rollback dies during the first turn.
pub(crate) async fn limit_holds_while_a_host_is_killed(first: &mut Fleet, second: &Fleet) {
    let shop = Shop::open(first, &["one", "two"]).await;
    let holder = MACHINES[shop.stall_rollback("'2m'").await];

    first.server.kill();
    let survivor = Workspace::new(second);
    let status = || Outcome::from(survivor.command("status site").output().unwrap()).stdout;
    let refusal = format!("waiting for {holder}");
    // Machines with the same reason share a row.
    let refuses_both = |row: &str| row.contains(&refusal) && MACHINES.iter().all(|name| row.contains(name));
    eventually("the other host refuses both requests", async || status().lines().any(refuses_both)).await;
    shop.remove("slow");
    survivor.run("status site --wait 1m");
    shop.assert_fewest_serving(2);
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn retries_of_a_push_take_down_only_the_first_machine_while_restarts_fail() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::open(&fleet, &["one"]).await;

        shop.workspace.write("expired", "");
        for _ in 0..3 {
            shop.push("site", "two", 1);
            // Without a hold, this frees no slot.
            for name in MACHINES {
                shop.workspace.run(&format!("machines unhold {name}"));
            }
        }
        shop.assert_one_machine_restarted();

        shop.remove("expired");
        shop.push("site", "two", 0);
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn first_push_to_a_running_service_stops_at_one_machine() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::open(&fleet, &[]).await;

        shop.workspace.write("crash-bad", "");
        shop.push("site", "bad", 1);
        shop.assert_one_machine_restarted();

        shop.push("site", "good", 0);
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn added_name_new_mode_and_rollback_stop_at_one_machine_if_they_crash_after_the_first_check() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::open(&fleet, &["one", "two"]).await;

        shop.workspace.write("crash-bad", "");
        shop.define(&["site", "env"], |table| table, 0);
        shop.push("env", "bad", 1);
        shop.assert_one_machine_restarted();
        shop.push("env", "good", 0);
        shop.take_reloads();

        shop.workspace.write("crash-one", "");
        let report = shop.workspace.expect(1, "rollback site --to 1 --wait 1m").stdout;
        assert!(report.contains("1 failed, 2 waiting"), "{report}");
        shop.assert_one_machine_restarted();
        shop.workspace.run("rollback site --to 2 --wait 1m");

        shop.workspace.write("crash-good", "");
        shop.define(&["site", "env"], |table| table + "mode = '0600'", 1);
        shop.assert_one_machine_restarted();
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn first_health_check_with_a_typo_fails_at_one_machine() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::adopt(&fleet).await;
        shop.define(&["site"], |table| table.replace("\nhealth", "\n#"), 0);
        shop.push("site", "one", 0);

        let report = shop.define(&["site"], |table| table.replace("\"health\"", "\"helth\""), 1);
        assert!(report.contains("unknown step helth"), "{report}");
        assert_eq!(shop.peers.iter().filter(|peer| peer.process().count("changed the deployment") > 0).count(), 1);

        shop.push("site", "two", 0);
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn undrain_without_effect_stops_at_one_machine_which_gets_the_corrected_configuration_first() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::open(&fleet, &["one"]).await;

        shop.define(&["site"], |table| table.replace("\"undrain\"", "\"undraind\""), 0);
        let report = shop.push("site", "two", 1);
        assert!(report.contains("failed: ready: "), "{report}");
        let failed = shop.assert_one_machine_restarted();

        // The new mode needs the slot of the failed machine.
        shop.define(&["site"], |table| table + "mode = '0600'", 0);
        assert_eq!(shop.take_reloads()[0], failed);
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn machines_wait_and_say_why_when_the_server_stops_during_a_rollback() {
        let mut fleet = Fleet::cluster(0, &[]);
        let shop = Shop::open(&fleet, &["one", "two"]).await;
        let first = shop.stall_rollback("'2m'").await;

        fleet.server.kill();
        shop.peers[(first + 1) % 3].process().wait_for_log("waits for its turn, and no server responds");
        // With these timers, a machine that no server counts proceeds within 12 seconds.
        tokio::time::sleep(Duration::from_secs(13)).await;
        assert_eq!(shop.take_reloads(), [""; 0]);

        fleet.server.restart();
        shop.remove("slow");
        shop.workspace.run("status site --wait 1m");
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn last_machine_that_works_takes_a_fix_last() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::open(&fleet, &["one"]).await;
        shop.define(&["site"], |table| table.replace("labels =", "canary = 'host=web-1'\nlabels ="), 0);

        shop.remove("web-2/running");
        shop.remove("web-3/running");
        shop.wait_for_status("2 failed").await;
        shop.push("site", "two", 0);
        assert_eq!(shop.take_reloads()[2..], ["web-1"]);
        shop.assert_fewest_serving(1);
    }

    #[tokio::test]
    async fn dead_holder_blocks_a_rollback_and_a_push_until_it_is_forgotten() {
        let fleet = Fleet::cluster(0, &[]);
        let mut shop = Shop::open(&fleet, &["one", "two"]).await;
        let first = shop.stall_rollback("'2m'").await;
        shop.peers[first].kill();
        shop.remove("slow");

        let name = MACHINES[first];
        shop.wait_for_status(&format!("blocked by {name} (offline")).await;
        shop.workspace.write("site/page", "three");
        let blocked = shop.workspace.expect(3, "push site --wait 5s");
        assert!(blocked.stdout.contains(&format!("`grapevine machines forget {name}`")), "{blocked:?}");
        shop.assert_fewest_serving(2);

        shop.workspace.run(&format!("machines forget {name}"));
        shop.workspace.run("status site --wait 1m");
    }

    #[tokio::test]
    async fn holder_that_restarts_with_one_unreadable_state_still_counts() {
        let fleet = Fleet::cluster(0, &[]);
        let mut shop = Shop::open(&fleet, &["one", "two"]).await;
        shop.define(&["site", "env"], |table| table.replace("'5s'", "'2m'"), 0);
        shop.push("env", "one", 0);
        shop.take_reloads();
        let first = shop.begin_slow_rollback().await;

        let name = MACHINES[first];
        let state = format!("{name}/.site.releases/state.json");
        shop.peers[first].kill();
        let intact = shop.workspace.read(&state);
        // Permissions would not stop a test that runs as root.
        shop.remove(&state);
        fs::create_dir(shop.workspace.path(&state)).unwrap();
        shop.peers[first].restart();
        shop.wait_for_status(&format!("blocked by a failed change on {name}")).await;

        shop.peers[first].kill();
        fs::remove_dir(shop.workspace.path(&state)).unwrap();
        shop.workspace.write(&state, intact);
        shop.peers[first].restart();
        shop.remove("slow");
        shop.wait_for_status("3 of 3").await;
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn holder_that_restarts_with_a_corrupt_state_still_counts() {
        restart_holder_after(|releases| fs::write(releases.join("state.json"), "{")).await;
    }

    #[tokio::test]
    async fn holder_that_restarts_without_its_releases_still_counts() {
        restart_holder_after(|releases| fs::remove_dir_all(releases)).await;
    }

    #[tokio::test]
    async fn machine_that_has_lost_the_policy_with_its_state_waits_for_a_turn() {
        let fleet = Fleet::cluster(0, &[]);
        let mut shop = Shop::open(&fleet, &["one", "two"]).await;
        shop.workspace.run("policy site --max-parallel 1 --soak 500ms");
        shop.define(&["site"], |table| table.replace("policy =", "# policy =").replace("'5s'", "'2m'"), 0);
        let other = (shop.begin_slow_rollback().await + 1) % MACHINES.len();
        let name = MACHINES[other];
        let has_row = |status: String, text| status.lines().any(|line| line.contains(name) && line.contains(text));

        shop.peers[other].kill();
        eventually("it is offline", async || has_row(shop.status(), "offline")).await;
        shop.remove(&format!("{name}/.site.releases/state.json"));
        shop.restart_in_real_time(other);
        eventually("it waits for a turn", async || has_row(shop.status(), "waiting for")).await;
        assert_eq!(shop.workspace.read("reloads"), "");

        shop.remove("slow");
        shop.wait_for_status("3 of 3").await;
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn rollback_that_a_push_overtakes_remains_the_last_good_version() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::open(&fleet, &["one", "two"]).await;
        shop.stall_rollback("'2m'").await;
        shop.workspace.write("site/page", "three");
        shop.workspace.run("push site --detach");
        eventually("the trial has begun", async || !shop.workspace.read("reloads").is_empty()).await;
        shop.remove("slow");
        shop.workspace.run("status site --wait 1m");

        shop.workspace.run("rollback site --wait 1m");
        assert_eq!(shop.workspace.read("web-1/site/page"), "one\n");
        shop.assert_fewest_serving(2);
    }

    #[tokio::test]
    async fn held_machine_does_not_continue_its_turn_when_it_returns() {
        return_after(&["hold"]).await;
    }

    #[tokio::test]
    async fn machine_that_has_missed_a_whole_hold_asks_for_another_turn() {
        return_after(&["hold", "unhold"]).await;
    }

    #[tokio::test]
    async fn forgotten_machine_asks_for_another_turn_when_it_returns() {
        return_after(&["forget"]).await;
    }

    #[tokio::test]
    async fn peer_that_is_paused_beyond_the_timeout_of_its_health_check_checks_again() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::open(&fleet, &["one", "two"]).await;
        let first = shop.stall_rollback("'6s'").await;
        let peer = shop.peers[first].process();
        let checks = || shop.workspace.read(&format!("{}/checks", MACHINES[first])).len();

        peer.signal(Signal::STOP);
        tokio::time::sleep(Duration::from_secs(7)).await;
        let before = checks();
        peer.signal(Signal::CONT);
        eventually("the next check has begun", async || checks() > before).await;
        shop.remove("slow");

        shop.workspace.run("status site --wait 1m");
        assert_eq!(shop.take_reloads().len(), 2);
    }

    #[tokio::test]
    async fn new_mode_of_many_names_needs_one_restart() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::adopt(&fleet).await;
        let names = ["a", "b", "c", "d", "e", "f"];
        shop.define(&names, |table| table, 0);
        for name in names {
            shop.push(name, "one", 0);
        }
        assert_eq!(shop.take_reloads().len(), 3);

        shop.define(&names, |table| table.replace("path =", "mode = '0600'\npath ="), 0);
        assert_eq!(shop.take_reloads().len(), 3);
        shop.assert_fewest_serving(2);
    }
}
