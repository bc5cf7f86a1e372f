//! Short, small-scale runs of `grapevine bench`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use grapevine_testbed::prerequisites::missing;
use grapevine_testbed::process::grapevine;
use grapevine_testbed::wait::eventually;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Runs `bench gossip` with the given arguments plus flags that keep the run short.
fn bench(args: &str) -> Output {
    let short = "--nodes 4 --rest 0 --idle 0.1 --rounds 2 --burst 50 --versions 300 --stop 0.5 --busy 1 --json";
    Command::new(env!("CARGO_BIN_EXE_grapevine"))
        .args(["bench", "gossip"])
        .args(short.split(' ').chain(args.split(' ')))
        .env_remove("RUST_LOG")
        .output()
        .unwrap()
}

fn bench_results(args: &str) -> Value {
    let output = bench(args);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn json_output(args: &str) -> Value {
    let (status, output, errors) = grapevine(&args.split(' ').collect::<Vec<_>>());
    assert_eq!(status, 0, "{errors}");
    serde_json::from_str(&output).unwrap()
}

/// Whether the tests run in a private network namespace, where the benchmark would really partition the network.
fn only_loopback() -> bool {
    std::fs::read_to_string("/proc/self/net/dev").unwrap().lines().filter(|line| line.contains(':')).count() == 1
}

#[test]
fn gossip_bench_delivers_single_updates() {
    let figures = bench_results("--phases alone");
    assert_eq!([&figures["baseline"]["lost"], &figures["grapevine"]["lost"]], [0, 0], "{figures:#}");
    assert!(figures["ratio"]["last_delivery_p50"].as_f64().unwrap() > 0.0, "{figures:#}");
}

#[test]
fn partition_requires_a_private_network_namespace() {
    if only_loopback() {
        missing("a network interface besides loopback");
    }
    let output = bench("--phases split");
    assert_eq!(output.status.code(), Some(1));
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(message.contains("failed to partition the network") && message.lines().count() == 1, "{message}");
}

/// Lists the benchmark files that a process has open, excluding memfds.
fn files_of(process: &Path) -> Vec<PathBuf> {
    let links = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let files = links.filter_map(|link| fs::read_link(link.path()).ok());
    let named = files.filter(|file| file.to_string_lossy().contains("grapevine-bench"));
    named.filter(|file| !file.to_string_lossy().starts_with("/memfd:")).collect()
}

mod slow {
    use super::*;

    #[test]
    fn gossip_bench_measures_both_systems_without_loss() {
        let figures = bench_results("--phases idle,alone,streams");
        for system in ["baseline", "grapevine"] {
            assert_eq!(figures[system]["lost"], 0, "{figures:#}");
            assert_eq!(figures[system]["burst"]["updates"], 50);
        }
        for ratio in ["last_delivery_p50", "saturation", "cpu_per_delivery"] {
            assert!(figures["ratio"][ratio].as_f64().unwrap() > 0.0, "{ratio}: {figures:#}");
        }
    }

    #[test]
    fn new_and_outdated_peers_catch_up() {
        let figures = bench_results("--phases newcomer,difference,versions --files 1000");
        assert_eq!(figures["baseline"], Value::Null);
        let ours = &figures["grapevine"];
        assert_eq!(ours["lost"], 0, "{figures:#}");
        assert_eq!(ours["newcomer"]["files"], 1000);
        let bytes = |phase: &str| ours[phase]["bytes"].as_f64().unwrap();
        assert!(bytes("difference") < bytes("newcomer") / 2.0, "{figures:#}");
    }

    #[test]
    fn content_bench_reports_ratios_to_baseline() {
        let args = "bench content --nodes 2 --size 2MiB --runs 1 --small-files 20 --rounds 2 --json";
        let figures = json_output(args);
        for ratio in ["ratio", "ratio_ideal"] {
            assert!(["wall", "cpu"].iter().all(|kind| figures[ratio][kind].as_f64().unwrap() > 0.0), "{figures:#}");
        }
        for update in ["in_place_moved_share", "scattered_moved_share", "inserted_moved_share"] {
            let share = figures["update"][update].as_f64().unwrap();
            assert!(share > 0.0 && share <= 1.0, "{update}: {share}");
        }
        assert_eq!(figures["small_files"]["count"], 20);
        assert!(figures["one_mib"]["p50"].as_f64().unwrap() > 0.0);
    }

    #[test]
    fn signatures_bench_measures_both_policies() {
        let args = "bench signatures --nodes 2 --rounds 2 --files 20 --json";
        let figures = json_output(args);
        for policy in ["unsigned", "signed"] {
            assert!(figures[policy]["update_ms"]["p50"].as_f64().unwrap() > 0.0, "{figures:#}");
            assert!(figures[policy]["catch_up_seconds"].as_f64().unwrap() > 0.0, "{figures:#}");
        }
    }

    #[test]
    fn fleet_bench_measures_processes_and_two_simulated_fleets() {
        let args =
            "bench fleet --nodes 2 --machines 3 --files 20 --rounds 2 --runs 1 --rest 0 --idle 0.1 --busy 0.1 --json";
        let figures = json_output(args);
        for latency in ["visible_ms", "killed_ms", "paused_ms"] {
            assert!(figures["processes"][latency]["p50"].as_f64().unwrap() > 0.0, "{figures:#}");
        }
        for (index, machines) in [1, 3].into_iter().enumerate() {
            assert_eq!(figures["simulated"][index]["machines"], machines);
            assert!(figures["simulated"][index]["resident_kib"].as_u64().unwrap() > 0, "{figures:#}");
        }
        assert!(figures["staged"]["seconds"].as_f64() > figures["staged"]["soak_seconds"].as_f64(), "{figures:#}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn interrupted_run_leaves_no_files_or_processes() {
        let mut run = Command::new(env!("CARGO_BIN_EXE_grapevine"))
            .args("bench gossip --nodes 4 --phases idle --rest 0 --idle 600".split(' '))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let pid = Pid::from_child(&run);
        let own = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
        let mut lines = BufReader::new(run.stdout.take().unwrap()).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains("baseline")), "the benchmark did not start");
        let children = || -> Vec<PathBuf> {
            let tasks = fs::read_dir(own.join("task")).into_iter().flatten().flatten();
            let lists =
                tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok()).collect::<String>();
            lists.split_whitespace().map(|pid| format!("/proc/{pid}").into()).collect()
        };
        eventually("four processes run", async || children().len() == 4).await;
        let family = [vec![own.clone()], children()].concat();
        for process in &family {
            assert_eq!(files_of(process), [""; 0].map(PathBuf::from), "{}", process.display());
        }
        // Not SIGINT, which is ignored when a shell runs the tests in the background.
        kill_process(pid, Signal::TERM).unwrap();
        run.wait().unwrap();
        eventually("all processes exit", async || family.iter().all(|process| !process.exists())).await;
    }
}
