//! Runs the examples of rollouts with one deploying peer, whose commands always succeed.

use std::fs;

use grapevine_testbed::ports::free_ports;

use crate::manual::{Machine, examples};

#[tokio::test(flavor = "multi_thread")]
async fn rollout_examples_promote_abort_and_bypass() {
    let machine = Machine::new();
    let [api, local, _origin] = free_ports();
    let [_status, promote, config, start, control, bypass, _list, _forget] = examples("docs/ROLLOUTS.md", &[]);
    let _server = machine.serve(api, local);
    machine.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api} GRAPEVINE_USER=ci"));
    machine.run("mkdir site && echo one >site/page && grapevine push ./site --name web/site");
    let config = config.replace("/srv/", "srv/").replace("systemctl", "true").replace("curl", "true");
    fs::write(machine.path("site.toml"), config).unwrap();
    let command = format!("grapevine peer --port 0 --peer 127.0.0.1:{local} --data-dir machine --config site.toml");
    let _peer = machine.start(&command, "[Status] reporting");
    machine.wait_for_file("srv/site/live/page", "one\n").await;
    machine.run("grapevine status web/site --wait 1m");

    machine.run("echo two >site/page");
    let report = machine.run(&promote.replace("--soak 2m", "--soak 200ms"));
    assert!(report.ends_with("web/site v2: 2 of 2 machines done\n"), "{report}");
    assert_eq!(machine.read("srv/site/live/page"), "two\n");

    // The soak keeps the rollout in its first stage until it is aborted.
    machine.run("echo three >site/page && grapevine policy web/site --soak 1h");
    machine.run(&start);
    machine.wait_for_file("srv/site/live/page", "three\n").await;
    let report = machine.run(&control);
    assert!(report.contains("paused because an operator paused it"), "{report}");
    let aborted = "web/site: stage 1 of 3: ci aborted it\nweb/site: machines on the candidate revert to v2; \
                   follow them with `grapevine status web/site --wait`\n";
    assert!(report.ends_with(aborted), "{report}");
    machine.wait_for_file("srv/site/live/page", "two\n").await;

    let report = machine.run(&bypass);
    assert!(report.contains("web/site v3: 2 of 2 machines done\n"), "{report}");
    assert!(report.contains("web/site: no policy"), "{report}");
    assert_eq!(machine.read("srv/site/live/page"), "two\n");
}
