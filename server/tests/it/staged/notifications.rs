//! `serve --notify`, with a local receiver.

use std::fs;
use std::time::Duration;

use grapevine_control::wire::notification::NotifyEvent::{
    Aborted, Failed, Offline, Online, Paused, Promoted, Recovered, Test, Unhealthy,
};
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::{Deployment, SHORT_TIMEOUT};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::{short_timers, timers_divided_by};
use grapevine_testbed::wait::eventually;
use reqwest::StatusCode;
use serde_json::json;
use shared::wire::accounts::UserRole;
use shared::wire::fleet::MachineState;

use crate::access::add_user_with_token;
use crate::browser::directories::check_appearance;
use crate::staged::Web;
use crate::support::browser::Browser;
use crate::support::receiver::{PATH, Receiver};

/// Every host has `receiver`. A message too many would arrive before the next expected one.
pub(crate) async fn each_event_is_announced_once(hosts: &mut [Fleet], receiver: &Receiver) {
    let web = Web::start_with_short_timers(&hosts[0], 2, SHORT_TIMEOUT, "").await;
    for host in &*hosts {
        host.wait_for_machine("web-2", MachineState::Online).await;
    }
    web.push("bad", " --wait 1m", 1);
    let failed = receiver.expect(&[Failed]).await;
    assert_eq!((failed.name.as_str(), failed.version, failed.publisher.as_deref()), ("alice/site", 2, Some("alice")));
    assert!(failed.reason.unwrap().contains("connection refused") && failed.machines[0].starts_with("web-"));

    web.push("good 3", " --wait 1m", 0);
    web.workspace.run("policy site --stages 1,pause --soak 0");
    web.push("bad 4", " --wait 1m", 1);
    let aborted = receiver.expect(&[Failed, Aborted]).await;
    assert_eq!(
        (aborted.version, aborted.publisher.as_deref(), &aborted.machines[..]),
        (4, Some("alice"), &["web-1".to_owned()][..])
    );
    assert!(aborted.text.starts_with("The rollout of alice/site v4 by alice was aborted: web-1"), "{aborted:?}");

    web.push("good 4", " --detach", 0);
    receiver.expect(&[Failed, Aborted, Paused]).await;
    web.workspace.run("rollout resume site");
    let promoted = receiver.expect(&[Failed, Aborted, Paused, Promoted]).await;
    assert_eq!((promoted.machine_count, promoted.publisher.as_deref()), (2, Some("alice")));

    web.workspace.run("status site --wait 1m");
    web.workspace.write("sick-web-2", "");
    assert_eq!(receiver.expect(&[Failed, Aborted, Paused, Promoted, Unhealthy]).await.machines, ["web-2"]);
    hosts[0].server.stop();
    hosts[0].server.restart();
    hosts[0].wait_for_machine("web-2", MachineState::Online).await;
    // Twice the time for which a server gathers events, so that a repeated message would be sent.
    tokio::time::sleep(Duration::from_secs(4)).await;
    fs::remove_file(web.workspace.path("sick-web-2")).unwrap();
    receiver.expect(&[Failed, Aborted, Paused, Promoted, Unhealthy, Recovered]).await;
}

/// Every host has `receiver`.
pub(crate) async fn outages_outlast_a_restart(hosts: &mut [Fleet], receiver: &Receiver) {
    for host in &mut *hosts {
        host.server.variables.push(timers_divided_by(3));
        host.server.restart();
    }
    let workspace = Workspace::new(&hosts[0]);
    workspace.write("page", "one");
    let start = async |name: &str| {
        let table = |app: &str| Deployment::new(&format!("alice/{app}"), workspace.path(name).join(app));
        hosts[0].new_machine(name).deploy(&table("shop")).deploy(&table("shop.env")).start().await
    };
    let mut machines = [start("web-1").await, start("web-2").await];
    workspace.run("push page --name shop --wait 1m");
    workspace.run("push page --name shop.env --public --wait 1m");

    (0..100).for_each(|_| receiver.refuse(StatusCode::SERVICE_UNAVAILABLE));
    machines.iter_mut().for_each(Node::kill);
    eventually("a host has tried to send", async || !receiver.attempts().is_empty()).await;
    for host in &mut *hosts {
        host.server.kill();
    }
    receiver.recover();
    for host in hosts {
        host.server.restart();
    }
    let offline = receiver.expect(&[Offline]).await;
    assert_eq!([offline.names, offline.machines], [["alice/shop", "alice/shop.env"], ["web-1", "web-2"]]);
    workspace.run(&format!("history {}", offline.text.split('`').nth(1).unwrap()));

    machines[1].restart();
    assert_eq!(receiver.expect(&[Offline, Online]).await.machines, ["web-2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_abort_is_announced_after_a_crash() {
    let receiver = Receiver::start().await;
    let mut fleet = Fleet::cluster(0, &["--notify", &receiver.url]);
    fleet.server.variables.push(timers_divided_by(3));
    fleet.server.restart();
    let web = Web::start(&fleet, 1, SHORT_TIMEOUT, "--soak 10m").await;
    web.push("good 2", " --detach", 0);

    (0..100).for_each(|_| receiver.refuse(StatusCode::SERVICE_UNAVAILABLE));
    web.workspace.run("rollout abort site");
    fleet.server.kill();
    fleet.server.restart();
    receiver.recover();
    assert_eq!(receiver.expect(&[Aborted]).await.version, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_sends_a_test_message() {
    require(&["curl"]);
    assert_eq!(Fleet::open(0, &[]).post("/notifications/test").await.status(), StatusCode::CONFLICT);
    let receiver = Receiver::start().await;
    let fleet = Fleet::open(0, &["--notify", &receiver.url]);
    receiver.refuse(StatusCode::FORBIDDEN);
    let refused = fleet.post("/notifications/test").await.text().await.unwrap();
    assert!(refused.contains("receiver 1 returned 403 Forbidden: no channel"), "{refused}");
    let [user, admin] = [("ann", UserRole::User), ("ops", UserRole::Admin)]
        .map(|(name, role)| add_user_with_token(fleet.server.dir(), name, role));
    let send = async |token: &str| {
        let script = include_str!("../../../../docs/operate/monitoring.md")
            .lines()
            .find(|it| it.contains("/notifications/test"))
            .unwrap();
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", script]).env("GRAPEVINE_URL", &fleet.url).env("GRAPEVINE_TOKEN", token);
        shell.output().await.unwrap().status.success()
    };
    assert_eq!([send(&user).await, send(&admin).await], [false, true]);
    receiver.expect(&[Test]).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn each_event_is_announced_once_even_across_a_restart() {
        let receiver = Receiver::start().await;
        each_event_is_announced_once(&mut [Fleet::cluster(0, &["--notify", &receiver.url])], &receiver).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn loss_of_every_machine_is_announced_once_even_if_the_server_restarts_before_the_receiver_is_back() {
        let receiver = Receiver::start().await;
        outages_outlast_a_restart(&mut [Fleet::cluster(0, &["--notify", &receiver.url])], &receiver).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failing_receiver_raises_a_condition_and_delays_nothing() {
        let receiver = Receiver::start().await;
        // This one accepts connections, and never responds.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let silent_url = format!("http://{}{PATH}", silent.local_addr().unwrap());
        let mut fleet = Fleet::cluster(0, &["--notify", &silent_url, "--notify", &receiver.url]);
        fleet.server.variables.push(short_timers());
        fleet.server.restart();
        let web = Web::start(&fleet, 1, SHORT_TIMEOUT, "--soak 0").await;
        let text = async |path| fleet.get_response(path).await.text().await.unwrap();

        receiver.refuse(StatusCode::TOO_MANY_REQUESTS);
        web.push("good 2", " --wait 1m", 0);
        receiver.expect(&[Promoted]).await;
        let attempts = receiver.attempts();
        assert!(attempts[1] - attempts[0] >= Duration::from_secs(3), "Retry-After was ignored");

        // The second refusal is for the last attempt, which the next message causes.
        receiver.refuse(StatusCode::NOT_FOUND);
        receiver.refuse(StatusCode::NOT_FOUND);
        web.push("bad", " --wait 1m", 1);
        let has_both = |ready: &str| {
            ready.contains("receiver 1 did not respond")
                && ready.contains("receiver 2 returned 404 Not Found: no channel at /hooks/…")
        };
        eventually("both receivers are reported", async || has_both(&text("/ready").await)).await;
        assert!(fleet.get::<ReadyOut>("/ready").await.ready, "a failed notification does not affect readiness");
        assert!(text("/metrics").await.contains(r#"{condition="notifications_failing",severity="warning"} 1"#));
        assert!(!text("/ready").await.contains(PATH) && fleet.server.process().count(PATH) == 0);

        web.push("good 3", " --wait 1m", 0);
        let next = receiver.expect(&[Promoted, Promoted]).await;
        assert!(next.text.starts_with("(1 earlier message dropped) alice/site v3 "), "{next:?}");
        eventually("the second receiver has recovered", async || !text("/ready").await.contains("receiver 2")).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn bad_release_sends_one_message_and_takes_one_line_of_the_header() {
        let receiver = Receiver::start().await;
        let fleet = Fleet::cluster(0, &["--notify", &receiver.url]);
        let web = Web::start(&fleet, 2, SHORT_TIMEOUT, "--soak 0").await;
        web.push("bad", " --wait 1m", 1);
        let url = receiver.expect(&[Aborted]).await.url;
        assert_eq!(url, format!("{}/ui/#releases/alice/site", fleet.url));
        let browser = Browser::open(&url).await;
        browser.wait_for_text("release-errors", "connection refused").await;
        browser.wait_until("return document.title == 'alice/site needs attention · alice/site · Grapevine'").await;

        // An item begins a line if it lies below all before it.
        let lines = "let bottom = -Infinity, lines = 0;
                 for (const item of document.querySelectorAll('header .top > *')) {
                     const box = item.getBoundingClientRect();
                     const isTall = box.height > 2 * parseFloat(getComputedStyle(item).fontSize);
                     // A phone wraps the headline, which is never cut short.
                     const mayWrap = item.querySelector('input') || (innerWidth < 400 && item.matches('h1'));
                     if (isTall && !mayWrap) return `${item.innerText} has wrapped`;
                     if (item.scrollWidth > item.clientWidth) return `${item.innerText} is cut short`;
                     if (box.height > 0 && box.top >= bottom) lines += 1;
                     bottom = Math.max(bottom, box.bottom);
                 }
                 return lines";
        for (width, expected) in [(1440, 1), (360, 2)] {
            let metrics = json!({"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false});
            browser.devtools("Emulation.setDeviceMetricsOverride", metrics).await;
            assert_eq!(browser.eval(lines).await, Ok(json!(expected)), "{width} pixels wide");
        }
        browser.click("[data-testid='problems-link']").await;
        browser.wait_for_text("problem", "web-1 failed: health").await;
        browser.wait_for_count("[data-testid='problem']", 1).await;
        check_appearance(&browser, "problems").await;
        receiver.expect(&[Aborted]).await;

        receiver.refuse(StatusCode::NOT_FOUND);
        web.push("good 2", " --wait 1m", 0);
        browser.wait_for_text("problem", "receiver 1 returned 404").await;
        browser.wait_until("return document.title == 'Notifications failing · Problems · Grapevine'").await;
    }
}
