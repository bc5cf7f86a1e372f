//! When the peer starts and stops the unit of `drain = { port = N }`, and which connections it waits for.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use grapevine_testbed::deployment::SHORT_TIMEOUT;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::wait::eventually;

use crate::applications::shop::Shop;
use crate::applications::{printed, push, wait_for_output};

fn keys(port: u16) -> String {
    format!("unit = 'shop'\nhealth = ['/bin/true']\ndrain = {{ port = {port} }}")
}

/// The page `migration` also breaks the release that the peer reverts to.
fn fragile_keys(drain: &str) -> String {
    const HEALTH: &str = "read -r page <page; [ $page != migration ] || : >../../sick; [ ! -e ../../sick ]";
    format!("unit = 'shop'\ndrain = {{ {drain} }}\nhealth = ['/bin/sh', '-c', '{HEALTH}']\ntimeout = '{SHORT_TIMEOUT}'")
}

fn drain_unit(port: u16) -> String {
    format!("grapevine-drain@{port}")
}

/// Returns both ends of a new connection.
fn connect(host: &str, port: u16) -> [TcpStream; 2] {
    let listener = TcpListener::bind((host, port)).unwrap();
    [TcpStream::connect((host, port)).unwrap(), listener.accept().unwrap().0]
}

#[tokio::test(flavor = "multi_thread")]
async fn port_is_closed_only_around_a_restart_or_a_removal() {
    let fleet = Fleet::cluster(0, &[]);
    let [port] = free_ports();
    let shop = Shop::start(&fleet, &keys(port)).await;
    let close = format!("reload-or-restart {}", drain_unit(port));
    let open = format!("stop {}", drain_unit(port));
    let _exempt = connect("127.0.0.2", port);
    let report = push(&shop.workspace, "two", 0);
    assert!(!report.contains("keep-alive"), "{report}");
    assert_eq!(shop.take_changes(), [close.as_str(), "restart shop", open.as_str()]);

    shop.define(&format!("{}\nremoved = true", keys(port)));
    eventually("the service is removed", async || !shop.workspace.path("live").is_symlink()).await;
    eventually("the port is open", async || shop.workspace.read("systemd/changes").contains(&open)).await;
    assert_eq!(shop.take_changes(), [close.as_str(), "stop shop", open.as_str()]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn drained_machine_closes_its_port_again_after_a_reboot() {
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let drain = drain_unit(port);
        let mut shop = Shop::start(&fleet, &keys(port)).await;
        shop.workspace.run("machines drain web-1 --wait 1m");
        shop.machine.stop();
        assert!(shop.is_active(&drain));

        shop.systemctl("stop", &drain);
        shop.systemctl("restart", "shop");
        shop.machine.restart();
        shop.wait_until_active(&drain).await;
        shop.workspace.run("machines undrain web-1 --detach");
        shop.wait_until_stopped(&drain).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn service_that_a_release_has_broken_closes_its_port_again_after_a_reboot() {
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let drain = drain_unit(port);
        let service = fragile_keys(&format!("port = {port}"));
        let mut shop = Shop::start(&fleet, &service).await;
        push(&shop.workspace, "migration", 1);
        shop.machine.stop();
        assert!(shop.is_active(&drain));

        shop.systemctl("stop", &drain);
        shop.machine.restart();
        shop.wait_until_active(&drain).await;
        fs::remove_file(shop.workspace.path("sick")).unwrap();
        shop.wait_until_stopped(&drain).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn port_that_changes_during_a_drain_does_not_stay_closed() {
        let fleet = Fleet::cluster(0, &[]);
        let [former, port] = free_ports();
        let shop = Shop::start(&fleet, &keys(former)).await;
        shop.workspace.run("machines drain web-1 --wait 1m");
        assert!(shop.is_active(&drain_unit(former)));
        shop.define(&keys(port));
        shop.workspace.run("machines undrain web-1 --wait 1m");
        shop.wait_until_stopped(&drain_unit(former)).await;

        shop.take_changes();
        push(&shop.workspace, "two", 0);
        assert!(shop.take_changes().contains(&format!("reload-or-restart {}", drain_unit(port))));
        assert!(!shop.is_active(&drain_unit(former)) && !shop.is_active(&drain_unit(port)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn delay_waits_for_the_connection_of_a_local_proxy_and_warns_if_it_stays_open() {
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let service = format!("unit = 'shop'\nhealth = ['/bin/true']\ndrain = {{ port = {port}, delay = true }}");
        let shop = Shop::start(&fleet, &service).await;
        let _exempt = connect("127.0.0.1", port);
        let request = connect("127.0.0.2", port);
        shop.workspace.write("code/page", "two");
        shop.workspace.run("push code --detach");
        shop.wait_until_active(&format!("grapevine-delay@{port}")).await;
        // Gives a peer that does not wait the time to show it.
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(shop.workspace.read("live/page"), "one");
        drop(request);
        let report = printed(shop.workspace.expect(0, "status code --wait 1m"));
        assert!(!report.contains("keep-alive"), "{report}");

        shop.define(&format!("{service}\ntimeout = '{SHORT_TIMEOUT}'"));
        let _idle = connect("127.0.0.2", port);
        let report = push(&shop.workspace, "three", 0);
        assert!(report.contains("keep-alive"), "{report}");
        assert_eq!(shop.workspace.read("live/page"), "three");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn single_machine_whose_check_keeps_failing_stops_delaying_its_clients() {
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let shop = Shop::start(&fleet, &fragile_keys(&format!("port = {port}, delay = true"))).await;
        push(&shop.workspace, "migration", 1);
        shop.wait_until_stopped(&format!("grapevine-delay@{port}")).await;
        shop.workspace.expect(1, "status code");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn drain_waits_as_long_as_its_definition_says_until_an_operator_hurries() {
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let keys = |wait| {
            format!("unit = 'shop'\nhealth = ['/bin/true']\ndrain = {{ port = {port}, delay = true, wait = '{wait}' }}")
        };
        let shop = Shop::start(&fleet, &keys("1s")).await;
        let _socket = connect("127.0.0.2", port);
        let report = push(&shop.workspace, "two", 0);
        assert!(report.contains("after a drain of 1s; for long requests, raise `drain.wait`"), "{report}");
        assert!(report.contains("set `timeout`"), "{report}");

        shop.define(&keys("1h"));
        shop.workspace.write("code/page", "three");
        shop.workspace.run("push code --detach");
        shop.wait_until_active(&format!("grapevine-delay@{port}")).await;
        shop.workspace.run("rollback code --to 1 --now --wait 1m");
        assert_eq!(shop.workspace.read("live/page"), "one");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn push_warns_while_the_drain_stops_no_connection_to_the_service() {
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let shop = Shop::start(&fleet, &keys(port)).await;
        assert!(push(&shop.workspace, "two", 0).contains("nothing listens"));

        let _listener = TcpListener::bind(("127.0.0.2", port)).unwrap();
        assert!(push(&shop.workspace, "three", 0).contains("its service listens only on loopback"));

        shop.define(&keys(port).replace(" }", ", delay = true }\ntimeout = '1m'"));
        let report = push(&shop.workspace, "four", 0);
        assert!(!report.contains(&format!("port {port}")), "{report}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn first_start_with_delay_gets_no_warning_before_it_listens() {
        let fleet = Fleet::cluster(0, &[]);
        let [port] = free_ports();
        let keys = format!(
            "unit = 'shop'\nhealth = ['/bin/test', '-e', '../../up']\ntimeout = '1m'\ndrain = {{ port = {port}, delay = true }}"
        );
        let shop = Shop::join(&fleet, &keys).await;
        shop.workspace.write("code/page", "one");
        shop.workspace.run("push code --detach");
        wait_for_output(&shop.workspace, "status shop", "last error").await;

        let _listener = TcpListener::bind(("127.0.0.2", port)).unwrap();
        shop.workspace.write("up", "");
        shop.workspace.run("status code --wait 1m");
        assert_eq!(shop.machine.process().count("nothing listens"), 0);
    }
}
