//! Confidential names that are newer than the backup from which the server is restored.

use std::fs;

use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::process::short_timers;
use grapevine_testbed::wait::eventually;

use crate::confidential::{MARKER, Teams, assert_none, traces};

fn back_up(fleet: &Fleet, teams: &Teams) {
    teams.workspace.run(&format!("backup b --data-dir {}", fleet.server.dir().display()));
}

fn restore(fleet: &mut Fleet, teams: &Teams) {
    fleet.server.kill();
    fs::remove_dir_all(fleet.server.dir()).unwrap();
    teams.workspace.run(&format!("restore b --data-dir {}", fleet.server.dir().display()));
    fleet.server.variables.push(short_timers());
    fleet.server.restart();
    fleet.server.process().wait_for_log("finished recovering after the restore");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn readers_survive_a_restore_and_a_key_rotation() {
        let mut fleet = Fleet::cluster(1, &[]);
        let teams = Teams::new(&fleet);
        let db = teams.machine(&fleet, "db", "role=db,env=prod").await;
        let web = teams.machine(&fleet, "web", "role=web").await;
        let mut versions = vec![teams.push("1", " --readers role=db --wait 1m")];
        back_up(&fleet, &teams);
        // The backup has neither this version with its readers nor this name.
        versions.push(teams.push("2", " --readers role=db,env=prod --wait 1m"));
        teams.workspace.write("password", MARKER);
        versions.push(teams.workspace.json("push password --readers role=db --wait 1m"));
        restore(&mut fleet, &teams);
        assert_eq!(teams.workspace.run("pull password -"), MARKER);
        assert!(teams.workspace.run("policy tls").contains("env=prod,role=db"));
        teams.workspace.write("password", format!("{MARKER} 2"));
        versions.push(teams.workspace.json("push password --wait 1m"));

        cluster_command(fleet.server.dir(), &["rotate"]);
        for machine in [&db, &web] {
            machine.process().wait_for_log("the CA key was rotated");
        }
        versions.push(teams.push("3", ""));
        teams.wait_for_key("db/export", "3").await;
        let _new = teams.machine(&fleet, "new", "role=db,env=prod").await;
        let has_password = async || teams.workspace.read("new/export/alice/password") == format!("{MARKER} 2");
        eventually("a new reader has the version from before the rotation", has_password).await;
        web.wait_for_file(&fleet.upload("public", b"for everyone").await, b"for everyone");
        assert_none(&teams.traces("web", &web, &versions));
        assert_none(&traces(&fleet.server.dir().join("peers/1"), &versions));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn deleted_and_unwanted_names_keep_their_readers_and_block_no_recovery() {
        let mut fleet = Fleet::cluster(0, &[]);
        let teams = Teams::new(&fleet);
        let web = teams.machine(&fleet, "web", "role=web").await;
        back_up(&fleet, &teams);
        let mut versions = Vec::new();
        for name in ["deleted", "unwanted"] {
            teams.workspace.write(name, MARKER);
            versions.push(teams.workspace.json(&format!("push {name} --readers role=db")));
        }
        teams.workspace.run("rm deleted");
        web.wait_for_file(&fleet.upload("before", b"public").await, b"public");
        restore(&mut fleet, &teams);

        for name in ["deleted", "unwanted"] {
            teams.workspace.write(name, format!("{MARKER} 2"));
            versions.push(teams.workspace.json(&format!("push {name}")));
            assert!(teams.workspace.run(&format!("policy {name}")).contains("role=db"), "{name}");
        }
        web.wait_for_file(&fleet.upload("after", b"public too").await, b"public too");
        assert_none(&teams.traces("web", &web, &versions));
        eventually("no condition is left", async || {
            !fleet.get_response("/ready").await.text().await.unwrap().contains("catalogue_behind")
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn reader_that_returns_after_the_recovery_supplies_its_version() {
        let mut fleet = Fleet::cluster(0, &[]);
        let teams = Teams::new(&fleet);
        let web = teams.machine(&fleet, "web", "role=web").await;
        back_up(&fleet, &teams);
        let mut db = teams.machine(&fleet, "db", "role=db").await;
        teams.workspace.write("password", MARKER);
        teams.workspace.run("push password --readers role=db --wait 1m");
        web.wait_for_file(&fleet.upload("before", b"public").await, b"public");
        db.kill();
        restore(&mut fleet, &teams);
        db.restart();
        let is_back = async || fleet.get_response("/names/password").await.text().await.is_ok_and(|it| it == MARKER);
        eventually("the version is recovered", is_back).await;
    }
}
