//! The key `unit`. Where `timeout` is an hour, a peer that waited for it would outlast the client's wait.

use std::{env, fs};

use grapevine_base::flag_values::duration;
use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::wait::{eventually, wait_for_content};
use rustix::process::geteuid;

use crate::applications::shop::{CAUSE, Shop};
use crate::applications::{live_release, printed, push, wait_for_output};
use crate::support::rerun::rerun_current_test;
use crate::support::unshare::unshare;

#[tokio::test(flavor = "multi_thread")]
async fn worker_with_only_a_unit_is_staged() {
    let fleet = Fleet::cluster(0, &[]);
    let shop = Shop::start(&fleet, "unit = 'worker'").await;
    shop.workspace.run("policy code --clear");
    let report = push(&shop.workspace, "crash worker.service", 1);
    assert!(report.contains("aborted"), "{report}");
    shop.workspace.run("pull code latest");
    assert_eq!(shop.workspace.read("latest/page"), "one");
}

/// Asserts that a push fails with `remedy` and changes nothing while the file `fault` exists.
#[track_caller]
fn assert_fails_before_the_drain(shop: &Shop, fault: &str, remedy: &str) {
    let file = format!("systemd/{fault}");
    shop.workspace.write(&file, "");
    let report = push(&shop.workspace, fault, 1);
    assert!(report.contains(remedy), "{report}");
    assert_eq!(shop.take_changes(), [""; 0]);
    assert_eq!(shop.workspace.read("live/page"), "one");
    fs::remove_file(shop.workspace.path(&file)).unwrap();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn crash_of_any_unit_fails_the_push_at_once_with_the_error_from_the_journal() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, "unit = ['shop', 'worker.service']\ntimeout = '1h'").await;
        for unit in ["shop.service", "worker.service"] {
            let report = push(&shop.workspace, &format!("crash {unit}"), 1);
            assert!(report.contains(&format!("health: {unit} has crashed: {CAUSE}")), "{report}");
            shop.workspace.run("status code --version 1 --wait 1m");
            assert_eq!(shop.workspace.read("live/page"), "one");
            assert_eq!(shop.take_changes(), ["restart shop", "restart worker"].repeat(2));
        }
        shop.machine.process().wait_for_log("Traceback (most recent call last):");
        push(&shop.workspace, "two", 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn candidate_that_restarts_within_its_soak_is_not_promoted() {
        let fleet = Fleet::cluster(0, &[]);
        // `ready` runs once the unit has passed its first check.
        let keys = "unit = 'shop'\nready = ['/bin/cp', 'page', '../../ready']\ntimeout = '1h'";
        let shop = Shop::start(&fleet, keys).await;
        shop.workspace.run("policy code --soak 1h");
        shop.workspace.write("code/page", "two");
        shop.workspace.run("push code --detach");
        wait_for_content(&shop.workspace.path("ready"), "two").await;

        shop.systemctl("crash-and-restart", "shop");
        let report = printed(shop.workspace.expect(1, "status code --wait 1m"));
        assert!(
            report.contains(&format!("shop.service has crashed: {CAUSE}")) && report.contains("aborted"),
            "{report}"
        );
        wait_for_content(&shop.workspace.path("live/page"), "one").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn time_that_the_old_process_takes_to_stop_does_not_fail_its_successor() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, &format!("unit = 'shop'\ntimeout = '{SHORT_TIMEOUT}'")).await;
        shop.workspace.write("systemd/hung-shop.service", "");
        shop.workspace.write("code/page", "two");
        shop.workspace.run("push code --detach");
        shop.wait_until_stopped("shop").await;

        // Outlasts `timeout`.
        tokio::time::sleep(duration(SHORT_TIMEOUT).unwrap() * 3 / 2).await;
        fs::remove_file(shop.workspace.path("systemd/hung-shop.service")).unwrap();
        shop.workspace.run("status code --wait 1m");
        assert_eq!(shop.workspace.read("live/page"), "two");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn disabled_unit_gives_a_warning_and_a_stopped_one_is_unhealthy() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, "unit = 'shop'").await;
        shop.workspace.write("systemd/disabled-shop.service", "");
        let report = push(&shop.workspace, "two", 0);
        assert!(report.contains("systemctl enable"), "{report}");

        shop.systemctl("stop", "shop");
        wait_for_output(&shop.workspace, "status code", "shop.service is inactive").await;
        shop.systemctl("restart", "shop");
        shop.machine.process().wait_for_log("is healthy again");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unit_that_nothing_starts_at_boot_gives_a_warning() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, "unit = 'shop'").await;
        shop.workspace.write("systemd/properties-shop.service", "UnitFileState=static\n");
        assert!(push(&shop.workspace, "two", 0).contains("shop.service has no [Install] section"));

        shop.workspace.write("systemd/properties-shop.service", "UnitFileState=static\nTriggeredBy=shop.socket\n");
        assert!(!push(&shop.workspace, "three", 0).contains("boot"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn target_is_no_check_unless_a_service_is_part_of_it() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, "unit = 'jobs.target'\ntimeout = '1h'").await;
        assert!(push(&shop.workspace, "two", 0).contains("jobs.target has no process, so nothing checks a release"));
        wait_for_output(&shop.workspace, "status shop", "no check on 1 of 1").await;

        shop.workspace.write("systemd/part-jobs.target", "worker.service");
        assert!(!push(&shop.workspace, "three", 0).contains("nothing checks"));
        wait_for_output(&shop.workspace, "status shop", "healthy on 1 of 1").await;
        let report = push(&shop.workspace, "crash worker.service", 1);
        assert!(report.contains(&format!("worker.service has crashed: {CAUSE}")), "{report}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failed_set_up_step_of_a_target_fails_the_push() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, "unit = 'jobs.target'\ntimeout = '1h'").await;
        shop.workspace.write("systemd/part-jobs.target", "setup.service");
        shop.workspace.write("systemd/properties-setup.service", "Type=oneshot\nRemainAfterExit=yes\n");
        push(&shop.workspace, "two", 0);

        let report = push(&shop.workspace, "crash setup.service", 1);
        assert!(report.contains(&format!("setup.service has crashed: {CAUSE}")), "{report}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn successful_exit_is_a_crash_only_after_a_short_run() {
        let fleet = Fleet::cluster(0, &[]);
        let keys = "unit = 'shop'\nready = ['/bin/cp', '../../systemd/shop.service', '../../checked']\ntimeout = '1h'";
        let shop = Shop::start(&fleet, keys).await;
        let checked = shop.workspace.path("checked");
        shop.workspace.run("policy code --soak 1h");
        shop.workspace.write("code/page", "two");
        shop.workspace.run("push code --detach");
        wait_for_output(&shop.workspace, "status shop", "soaking").await;

        shop.workspace.write("systemd/properties-shop.service", "ActiveExitTimestampMonotonic=10000000\n");
        shop.systemctl("exit-and-restart", "shop");
        // A check that had begun before the restart may account for the first.
        for _ in 0..3 {
            fs::remove_file(&checked).unwrap();
            wait_for_content(&checked, &shop.workspace.read("systemd/shop.service")).await;
        }
        assert_eq!(shop.machine.process().count("has crashed"), 0);

        fs::remove_file(shop.workspace.path("systemd/properties-shop.service")).unwrap();
        shop.systemctl("exit-and-restart", "shop");
        assert!(printed(shop.workspace.expect(1, "status code --wait 1m")).contains("it has ended with status 0"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unit_of_the_wrong_type_fails_with_its_remedy() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, &format!("unit = 'shop'\ntimeout = '{SHORT_TIMEOUT}'")).await;
        shop.workspace.write("systemd/properties-shop.service", "Type=notify\n");
        shop.workspace.write("systemd/unready-shop.service", "");
        let report = push(&shop.workspace, "unready", 1);
        assert!(report.contains("has not reported that it is ready; make it call sd_notify"), "{report}");

        shop.workspace.write("systemd/properties-shop.service", "Type=oneshot\nActiveState=inactive\n");
        wait_for_output(&shop.workspace, "status shop", "has finished; set RemainAfterExit=yes").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restart_without_permission_fails_at_once_with_its_own_error() {
        if geteuid().is_root() {
            rerun_current_test(unshare(&["--map-user=1000", "--map-group=1000"]).arg(env::current_exe().unwrap()));
            return;
        }
        let [port] = free_ports();
        for drain in [format!("drain = {{ port = {port} }}"), String::new()] {
            let fleet = Fleet::cluster(0, &[]);
            let shop = Shop::start(&fleet, &format!("unit = 'shop'\nhealth = ['/bin/true']\n{drain}")).await;
            push(&shop.workspace, "crash shop.service", 1);
            shop.workspace.run("status code --version 1 --wait 1m");

            shop.workspace.write("systemd/denied-shop.service", "");
            let outcome = shop.workspace.expect(1, "restart shop --wait 1m");

            // The table of machines follows. It has no error while the peer is trying again.
            let result = outcome.stdout.lines().next().unwrap();
            assert!(result.contains("install.sh --allow-unit shop"), "{outcome:#?}");
            assert!(!outcome.stderr.contains("timed out"), "{outcome:#?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn explicit_reload_overrides_the_restart_and_the_release_of_the_invocation_is_kept() {
        let fleet = Fleet::cluster(0, &[]);
        let shop = Shop::start(&fleet, "unit = 'shop'").await;
        let first = live_release(&shop.workspace);
        shop.define("unit = 'shop'\nreload = ['/bin/cp', 'page', '../../reloaded']");
        push(&shop.workspace, "two", 0);
        let second = live_release(&shop.workspace);
        push(&shop.workspace, "three", 0);
        push(&shop.workspace, "four", 0);
        assert_eq!(shop.workspace.read("reloaded"), "four");
        assert_eq!(shop.take_changes(), [""; 0]);
        eventually("the unused release is pruned", async || !second.exists()).await;
        assert_eq!(fs::read(first.join("page")).unwrap(), b"one");

        shop.define("unit = 'shop'");
        push(&shop.workspace, "five", 0);
        eventually("the release of the ended invocation is pruned", async || !first.exists()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn missing_unit_or_systemd_fails_with_its_remedy_before_the_drain() {
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let shop = Shop::start(
            &fleet,
            &format!("unit = 'shop'\nhealth = ['/bin/true']\ndrain = {{ port = {port} }}\ntimeout = '1h'"),
        )
        .await;
        assert_fails_before_the_drain(&shop, "missing-shop.service", "shop.service does not exist; install it");
        assert_fails_before_the_drain(&shop, &format!("missing-grapevine-drain@{port}.service"), "with install.sh");
        assert_fails_before_the_drain(&shop, "not-booted", "use commands for `reload` and `drain`");
        push(&shop.workspace, "two", 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn missing_permission_fails_with_its_remedy_before_the_drain() {
        // A root peer needs no permission.
        if geteuid().is_root() {
            rerun_current_test(unshare(&["--map-user=1000", "--map-group=1000"]).arg(env::current_exe().unwrap()));
            return;
        }
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let shop = Shop::start(
            &fleet,
            &format!("unit = 'shop'\nhealth = ['/bin/true']\ndrain = {{ port = {port} }}\ntimeout = '1h'"),
        )
        .await;
        assert_fails_before_the_drain(&shop, "denied-shop.service", "install.sh --allow-unit shop");
        let remedy = format!("install.sh --allow-port {port}");
        assert_fails_before_the_drain(&shop, &format!("denied-grapevine-drain@{port}.service"), &remedy);
        push(&shop.workspace, "two", 0);
    }
}
