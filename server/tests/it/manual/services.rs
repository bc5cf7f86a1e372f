//! Follows the guides to a service's everyday operations. The package tests run such a service under systemd.

use std::fs;

use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::write_script;

use crate::manual::Machine;
use crate::manual::guide::steps;
use crate::manual::operator::{MACHINES, Operator};

#[test]
fn definition_is_a_valid_fleet_configuration() {
    let machine = Machine::new();
    let [definition, check, _tested_with_the_package, _removal_too] = steps("docs/guides/define-a-service.md", &[]);
    fs::create_dir(machine.path("fleet")).unwrap();
    fs::write(machine.path("fleet/shop.toml"), definition.script).unwrap();
    machine.run("ln -s /bin/true target/debug/systemctl && ln -s /bin/true target/debug/nft");
    machine.follow(&check, 0);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn release_is_staged_approved_hurried_and_promoted() {
        let operator = Operator::start().await;
        let [push, policy, clear, pause, resume, now, promote] = steps("docs/guides/release.md", &[]);
        for step in [push, policy, clear, pause] {
            operator.follow(&step);
        }
        operator.wait_for_status("paused").await;
        let pages = MACHINES.map(|machine| operator.workspace.read(&format!("{machine}/live/page")));
        assert_eq!(pages.iter().filter(|page| *page == "newer page\n").count(), 1, "{pages:?}");

        for step in [resume, now, promote] {
            operator.follow(&step);
        }
        assert_eq!(operator.take_starts(), ["good bad new page newer page urgent fix"; 3]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rollback_is_repeated_and_takes_a_version() {
        let operator = Operator::start().await;
        for step in steps::<3>("docs/guides/roll-back.md", &[]) {
            operator.follow(&step);
        }
        assert_eq!(operator.take_starts(), ["good bad good bad"; 3]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn service_is_checked_and_restarted_and_a_machine_is_drained_held_and_removed() {
        let mut operator = Operator::start().await;
        operator.workspace.run("status --service shop --wait 1m");
        for step in steps::<3>("docs/guides/status.md", &[]) {
            operator.follow(&step);
        }
        assert_eq!(operator.take_starts(), ["good bad bad"; 3]);

        let [while_online @ .., forget] = steps::<6>("docs/guides/machines.md", &[]);
        for step in while_online {
            operator.follow(&step);
        }
        operator.peers[2].stop();
        operator.wait_for_status("1 stopped").await;
        operator.follow(&forget);
        operator.wait_for_status("healthy on 2 of 2").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn certificate_and_key_change_in_one_restart() {
        let operator = Operator::with_artifacts(&[("cert", "live"), ("key", "key")]).await;
        let write = |text| ["cert/page", "key"].map(|name| operator.workspace.write(name, text));
        write("old\n");
        operator.workspace.run("push cert");
        operator.workspace.run("push key");
        operator.workspace.run("status --service shop --wait 1m");

        write("new\n");
        for step in steps::<2>("docs/guides/release-together.md", &[]) {
            operator.follow(&step);
        }
        assert_eq!(operator.take_starts(), ["old new old"; 3]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn ci_job_undoes_only_its_own_push() {
        require(&["jq"]);
        let operator = Operator::start().await;
        let [_tested_with_the_package, job] = steps("docs/guides/ci.md", &[]);
        let job = job.script;
        operator.take_starts();

        operator.workspace.write("shop/page", "worse\n");
        write_script(operator.workspace.path("smoke-test"), "#!/bin/sh\nexit 1\n");
        let run_job = |script: &str| assert_eq!(operator.shell(script).output().unwrap().status.code(), Some(1));
        run_job(&job);
        run_job(job.split_once('\n').unwrap().1);
        operator.workspace.write("shop/page", "bad\n");
        run_job(&job);
        assert_eq!(operator.take_starts(), ["worse bad"; 3]);
    }
}
