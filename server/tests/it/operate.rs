//! Sets, restarts and drains of unmodified nginx with TLS, judged by the requests through HAProxy.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::service_status::ServiceStatus;
use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::{program, require};
use grapevine_testbed::process::{timers_divided_by, write_script};
use grapevine_testbed::process_group::ProcessGroup;
use grapevine_testbed::proxy::{Interruption, Proxy};
use grapevine_testbed::wait::eventually;
use reqwest::Method;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::task::{JoinSet, block_in_place};

const MACHINES: [&str; 3] = ["web-1", "web-2", "web-3"];
const PUSH: &str = "push cert --with key=key --wait 1m";

/// Takes a step, a machine, its port and the balancer's. `supervise` stands in for systemd, and a reload is a hard restart.
const STEP: &str = r#"#!/bin/sh
cd "$(dirname "$0")/$2" || exit
row() { curl -fsS --noproxy '*' "http://127.0.0.1:$4/stats;csv" | grep "^site,$2,"; }
case $1 in
    supervise) while :; do "$3" -p "$PWD" -c nginx.conf -e error.log; sleep 0.2; done ;;
    drain) touch drained; until row "$@" | grep -q "^site,$2,0,0,0,.*,DOWN"; do [ -e ../step ] || exit; sleep 0.05; done ;;
    undrain) rm -f drained ;;
    reload)
        echo "$2" >>../reloads
        pid=$(cat pid) || exit 0
        kill "$pid"
        while kill -0 "$pid"; do sleep 0.02; done ;;
    health) [ ! -e sick ] && curl -fsSk --noproxy '*' "https://127.0.0.1:$3/" ;;
    ready) row "$@" | grep -q ,UP, ;;
esac
"#;

struct Site {
    peers: Vec<Node>,
    servers: Vec<Option<ProcessGroup>>,
    _haproxy: ProcessGroup,
    workspace: Workspace,
    port: u16,
}

impl Site {
    async fn define(fleet: &Fleet, steps: &[&str], policy: &str) -> Self {
        require(&["curl", "haproxy", "nginx"]);
        let workspace = Workspace::new(fleet);
        write_script(workspace.path("step"), STEP);
        let [port, backends @ ..] = free_ports::<4>();
        // HAProxy allows a check only `inter` to connect, which with TLS includes the handshake. It would take a starved
        // nginx for dead, and answer 503. The kernel completes a plain connection by itself.
        let check_ports = free_ports::<3>();
        let mut haproxy = vec![format!(
            "listen site\nlog stdout format raw local0\noption httplog\noption dontlog-normal\noption log-health-checks\n\
             bind 127.0.0.1:{port}\nmode http\nstats uri /stats\noption httpchk GET /up\nretries 0\n\
             option httpclose\ntimeout check 30s\ntimeout connect 30s\ntimeout client 30s\ntimeout server 30s\n\
             default-server ssl verify none check no-check-ssl inter 500ms fall 2 rise 1\n"
        )];

        let mut peers = Vec::new();
        for ((name, own), check_port) in MACHINES.iter().zip(backends).zip(check_ports) {
            let dir = workspace.path(name).display().to_string();
            let folders =
                ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path {it};")).concat();
            let nginx = format!(
                "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {folders} server {{ \
                 listen 127.0.0.1:{own} ssl; ssl_certificate cert; ssl_certificate_key key; location / {{ return 200; }} \
                 listen 127.0.0.1:{check_port}; \
                 location /up {{ if (-f {dir}/drained) {{ return 503; }} return 200; }} }} }}"
            );
            workspace.write(&format!("{name}/nginx.conf"), nginx);
            haproxy.push(format!("server {name} 127.0.0.1:{own} port {check_port}\n"));

            let command = |step| format!("{step} = {}\n", json!([workspace.path("step"), step, name, own, port]));
            let commands: String = steps.iter().map(command).collect();
            let table = |it| format!("[[peer.service.deploy]]\nname = 'alice/{it}'\npath = '{dir}/{it}'\n");
            let tables = ["cert", "key"].map(table).concat();
            let config = format!("{name}.toml");
            workspace.write(
                &config,
                format!("[[peer.service]]\nname = 'shop'\ntimeout = '8s'\n{policy}\n{commands}{tables}"),
            );
            peers.push(
                fleet
                    .new_machine(name)
                    .variables([timers_divided_by(10)])
                    .config(&workspace.path(&config))
                    .start()
                    .await,
            );
        }

        workspace.write("haproxy.cfg", haproxy.concat());
        let start = format!("exec haproxy -db -f {}", workspace.path("haproxy.cfg").display());
        let haproxy = ProcessGroup::spawn(&["sh", "-c", &start], &workspace.path("haproxy.log"), &[]);
        fleet.wait_for_machines(|all| all.iter().filter(|it| it.deployments.len() == 2).count() == 3).await;
        let servers = MACHINES.iter().map(|name| Some(boot(&workspace, name))).collect();
        Self { peers, servers, _haproxy: haproxy, workspace, port }
    }

    async fn open(fleet: &Fleet) -> Self {
        let steps = ["drain", "undrain", "reload", "health", "ready"];
        let site = Self::define(fleet, &steps, "policy = { max-parallel = 1, soak = '500ms' }").await;
        site.issue();
        site.workspace.run("push cert --wait 1m");
        site.workspace.run("push key --public --wait 1m");
        site.take_reloads();
        site
    }

    /// Writes a new certificate and its key, and returns both.
    fn issue(&self) -> [String; 2] {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
        self.workspace.write("cert", certificate.pem());
        self.workspace.write("key", key.serialize_pem());
        self.pair_in(".")
    }

    fn pair_in(&self, dir: &str) -> [String; 2] {
        ["cert", "key"].map(|name| self.workspace.read(&format!("{dir}/{name}")))
    }

    /// Returns the machine of each reload since the last call.
    fn take_reloads(&self) -> Vec<String> {
        let reloads = self.workspace.read("reloads");
        self.workspace.write("reloads", "");
        reloads.lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn assert_restarted_once_with(&self, pair: &[String; 2]) {
        let mut reloads = self.take_reloads();
        reloads.sort();
        assert_eq!(reloads, MACHINES);
        assert!(MACHINES.iter().all(|name| self.pair_in(name) == *pair));
    }

    #[track_caller]
    fn expect(&self, status: i32, args: &str, text: &str) {
        let Outcome { stdout, stderr, .. } = self.workspace.expect(status, args);
        println!("$ {args}\n{stderr}{stdout}");
        assert!(stdout.contains(text) || stderr.contains(text), "{args} lacks {text:?}:\n{stdout}{stderr}");
    }

    async fn wait_for_status(&self, text: &str) {
        let status = || Outcome::from(self.workspace.command("status shop").output().unwrap()).stdout;
        eventually(&format!("the status has {text:?}"), async || status().contains(text)).await;
    }

    fn power_off(&mut self, position: usize) {
        self.peers[position].kill();
        self.servers[position] = None;
    }

    /// The reboot has undone the drain.
    async fn power_on(&mut self, position: usize) {
        let flag = self.workspace.path(MACHINES[position]).join("drained");
        fs::remove_file(&flag).unwrap();
        self.peers[position].restart();
        eventually("the machine has drained again", async || flag.exists()).await;
        self.servers[position] = Some(boot(&self.workspace, MACHINES[position]));
    }
}

fn boot(workspace: &Workspace, machine: &str) -> ProcessGroup {
    let command = [&workspace.path("step").display().to_string(), "supervise", machine, &program("nginx")];
    ProcessGroup::spawn(&command, &workspace.path(machine).join("log"), &[])
}

/// Sends requests until `is_over`. Returns their number, and the failures.
async fn send_requests(port: u16, is_over: Arc<AtomicBool>) -> (u32, Vec<reqwest::Error>) {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let mut count = 0;
    let mut lost = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let response = client.get(format!("http://127.0.0.1:{port}/")).send().await;
        lost.extend(response.and_then(reqwest::Response::error_for_status).err());
        count += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    (count, lost)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_certificate_rollback_restart_and_reboots_lose_no_request() {
    let fleet = Fleet::open(0, &[]);
    let mut site = Site::open(&fleet).await;
    let is_over = Arc::new(AtomicBool::new(false));
    let mut requests = JoinSet::new();
    requests.spawn(send_requests(site.port, Arc::clone(&is_over)));

    let old = site.pair_in(".");
    let new = site.issue();
    site.expect(0, PUSH, "key v2");
    site.assert_restarted_once_with(&new);
    site.expect(0, "history key", "(with alice/cert v2)");

    site.expect(0, "rollback key --wait 1m", "cert v3: published the content that belongs with key v1");
    site.assert_restarted_once_with(&old);
    site.expect(0, "restart shop --wait 1m", "shop: restarted on 3 of 3 machines");
    site.assert_restarted_once_with(&old);

    for (position, name) in MACHINES.iter().enumerate() {
        site.expect(0, &format!("machines drain {name} --wait 1m"), ": drained");
        site.power_off(position);
        site.power_on(position).await;
        site.expect(0, &format!("machines undrain {name} --wait 1m"), ": undrained");
    }
    site.expect(0, "status --service shop --wait 1m", "shop: healthy on 3 of 3 machines");
    assert_eq!(site.take_reloads(), [""; 0]);

    is_over.store(true, Ordering::Relaxed);
    let (count, lost) = requests.join_all().await.remove(0);
    println!("lost {} of {count} requests", lost.len());
    assert!(lost.is_empty() && count > 100, "of {count}: {lost:?}\n{}", site.workspace.read("haproxy.log"));
}

/// The hosts share a database. The one that took the set and the drain dies.
pub(crate) async fn orders_outlast_their_host(first: &mut Fleet, second: &Fleet) {
    let site = Site::open(first).await;
    let old = site.pair_in(".");
    let new = site.issue();
    site.workspace.run("machines drain web-1 --wait 1m");
    site.workspace.run("push cert --with key=key --detach");
    first.server.kill();

    let survivor = Workspace::new(second);
    assert_eq!(site.take_reloads(), [""; 0]);
    survivor.run("machines undrain web-1 --wait 1m");
    survivor.run("status --service shop --wait 1m");
    site.assert_restarted_once_with(&new);
    for command in ["rollback cert --wait 1m", "restart shop --wait 1m"] {
        survivor.run(command);
        site.assert_restarted_once_with(&old);
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn set_fails_as_a_whole_and_stays_whole_without_stages() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::open(&fleet).await;
        let old = site.pair_in(".");
        let [_, other_key] = site.issue();
        site.issue();
        site.workspace.write("key", other_key);
        site.expect(1, PUSH, "aborted");
        assert_eq!(site.take_reloads().len(), 2, "one trial and its revert");
        assert!(MACHINES.iter().all(|name| site.pair_in(name) == old));

        site.expect(1, "status key", "aborted");
        site.expect(0, "history key", "(with alice/cert)");
        site.workspace.run("status --service shop --wait 1m");
        site.expect(0, "rollback cert", "discarding the candidates of cert and alice/key");
        site.workspace.run("status key");

        let new = site.issue();
        site.workspace.run(&format!("{PUSH} --now"));
        site.assert_restarted_once_with(&new);

        site.workspace.write("cert", format!("{}\n", new[0]));
        site.workspace.run("push cert --wait 1m");
        site.workspace.refuses("rollback key", "alice/cert, which has changed since");
        site.expect(1, "rollback key --to 1", "key v3");
    }

    #[tokio::test]
    async fn set_brings_a_member_that_has_failed_alone_and_rolls_back_past_it() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::open(&fleet).await;
        let old = site.pair_in(".");
        let new = site.issue();
        site.workspace.expect(1, "push key --now --wait 1m");
        site.take_reloads();

        site.workspace.run(PUSH);
        site.assert_restarted_once_with(&new);
        site.workspace.run("rollback cert --wait 1m");
        site.assert_restarted_once_with(&old);
    }

    #[tokio::test]
    async fn rollback_to_a_set_that_no_machine_has_run_keeps_it_whole() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::open(&fleet).await;
        let old = site.pair_in(".");
        site.issue();
        site.workspace.run(PUSH);
        site.take_reloads();

        // The drain keeps every machine from taking the first two.
        site.workspace.run("machines drain web-3 --wait 1m");
        site.workspace.run("rollback cert --detach");
        site.expect(2, "rollback cert --from 3", "v2, which was rolled back by v3");

        // Only the API returns a whole set to withdrawn content.
        let cert = site.workspace.json::<Vec<VersionOut>>("history cert").remove(0).file.id;
        for version in [2, 3] {
            let request =
                fleet.request(Method::POST, &format!("/files/{cert}/rollback")).json(&json!({ "version": version }));
            let published: PublishOut = request.send().await.unwrap().error_for_status().unwrap().json().await.unwrap();
            assert_eq!([published.file.version, published.with[0].file.version], [version + 2; 2]);
        }

        site.workspace.run("machines undrain web-3 --wait 1m");
        site.workspace.run("status --service shop --wait 1m");
        site.assert_restarted_once_with(&old);
    }

    #[tokio::test]
    async fn drained_machine_keeps_its_turn_while_it_and_the_server_are_down() {
        let mut fleet = Fleet::open(0, &[]);
        let mut site = Site::open(&fleet).await;
        for name in ["cert", "key"] {
            site.workspace.run(&format!("policy {name} --max-failures 1"));
        }
        site.workspace.run("machines drain web-1 --wait 1m");
        site.power_off(0);
        fleet.server.kill();
        fleet.server.restart();

        site.workspace.run("machines drain web-2 --detach");
        site.wait_for_status("blocked by web-1 (drained)").await;
        site.expect(3, "machines drain web-2 --wait 1s", "machines undrain web-1");
        site.workspace.run("machines undrain web-2 --wait 1m");
        assert!(!site.workspace.path("web-2/drained").exists());
        site.expect(1, "status --service shop", "healthy on 2 of 3; 1 drained");
        site.wait_for_status("last seen").await;
        site.expect(3, "status cert --wait 3s", "2 of 3 machines done, 1 drained\n  web-1  drained");
        site.workspace.run("status --service shop --min 2 --wait 1m");

        // A hold frees the turn for a long repair. The machine then catches up with the whole set.
        site.workspace.run("machines hold web-1");
        let new = site.issue();
        site.workspace.run(PUSH);
        site.power_on(0).await;
        site.workspace.run("machines unhold web-1");
        site.workspace.run("machines drain web-2 --detach");
        site.wait_for_status("blocked by web-1 (drained)").await;
        site.workspace.run("machines undrain web-2 --wait 1m");
        site.workspace.run("machines undrain web-1 --wait 1m");
        site.workspace.run("status --service shop --wait 1m");
        site.assert_restarted_once_with(&new);
    }

    #[tokio::test]
    async fn restart_begins_with_the_sick_machine_and_halts_there() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::open(&fleet).await;
        site.workspace.write("web-3/sick", "");
        site.wait_for_status("healthy on 2 of 3; 1 unhealthy").await;
        for text in ["failed on web-3", "repair the service there"] {
            site.expect(1, "restart shop --wait 1m", text);
            assert_eq!(site.take_reloads(), ["web-3"]);
        }
        site.wait_for_status("restart: failed on web-3").await;

        site.workspace.run("machines hold web-3");
        site.workspace.run("status --service shop --min 2 --wait 1m");
        assert_eq!(site.take_reloads().len(), 2);
        site.expect(1, "status shop", "healthy on 2 of 3; 1 unhealthy");
    }

    #[tokio::test]
    async fn healthy_machine_is_not_drained_while_another_is_sick() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::open(&fleet).await;
        site.workspace.write("web-3/sick", "");
        site.wait_for_status("healthy on 2 of 3; 1 unhealthy").await;
        site.workspace.run("machines drain web-1 --detach");
        site.wait_for_status("unhealthy machines go first: web-3").await;
        site.expect(3, "machines drain web-1 --wait 1s", "waiting to drain");

        site.workspace.run("machines drain web-3 --wait 1m");
        assert!(!site.workspace.path("web-1/drained").exists());
        fs::remove_file(site.workspace.path("web-3/sick")).unwrap();
        site.workspace.run("machines undrain web-3 --wait 1m");
        site.workspace.run("machines drain web-1 --wait 1m");
    }

    #[tokio::test]
    async fn failed_repair_keeps_the_machine_out() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::open(&fleet).await;
        site.workspace.run("machines drain web-1 --wait 1m");
        site.workspace.write("web-1/sick", "");
        site.expect(1, "machines undrain web-1 --wait 1m", "return to service");
        assert!(site.workspace.path("web-1/drained").exists());

        fs::remove_file(site.workspace.path("web-1/sick")).unwrap();
        site.workspace.run("status --service shop --wait 1m");
    }

    #[tokio::test]
    async fn mistakes_are_refused_before_anything_changes() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::define(&fleet, &["reload"], "policy = false").await;
        let workspace = &site.workspace;
        site.issue();
        workspace.run("push cert --wait 1m");
        site.expect(1, "status shop", "3 not started; it lacks alice/key");
        site.expect(1, "status", "it lacks alice/key");
        workspace.refuses(&format!("{PUSH} --public"), "key has no version");

        workspace.run("push key --public --wait 1m");
        site.take_reloads();
        site.issue();
        workspace.refuses(PUSH, "in no service with a policy");
        workspace.refuses("push cert --with cert=key", "given twice");
        workspace.refuses("push cert --with key", "NAME=PATH");
        workspace.refuses("push cert --with key=missing", "missing");
        workspace.refuses("restart shop", "no policy");
        workspace.refuses("restart Shop", "did you mean shop?");
        workspace.refuses("status --service shpo", "did you mean shop?");
        workspace.refuses("status shpo", "did you mean the service shop?");
        workspace.refuses("machines drain web", "did you mean web-1");

        let service: ServiceStatus = workspace.json("status --service shop");
        assert!(service.names.iter().all(|it| it.version == Some(1)) && site.take_reloads().is_empty());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn set_wins_although_another_push_has_replaced_one_of_its_uploads() {
        let fleet = Fleet::open(0, &[]);
        let site = Site::open(&fleet).await;
        let proxy = Proxy::start(fleet.port);
        let pair = site.issue();

        let rival = fleet.request(Method::PUT, "/names/key?for_set=true").body("another key");
        let replace =
            || block_in_place(|| Handle::current().block_on(rival.send())).unwrap().error_for_status().unwrap();
        let interruption = proxy.interrupt("POST /sets", Interruption::Pause(1));
        let outcome = site.workspace.run_interrupted(PUSH, interruption, || drop(replace()));

        assert!(outcome.status == Some(0) && outcome.stderr.contains("replaced the upload of key"), "{outcome:?}");
        site.assert_restarted_once_with(&pair);
    }

    #[tokio::test]
    async fn orders_need_their_rights_and_are_audited() {
        let fleet = Fleet::cluster(0, &[]);
        let site = Site::open(&fleet).await;
        let manage = |args: &str| site.workspace.run(&format!("{args} --data-dir {}", fleet.server.dir().display()));
        for user in ["root --role admin", "alice --role user", "bob --role user", "eve --role viewer"] {
            manage(&format!("user add {user}"));
        }
        let run = |user: &str, args: &str| {
            let token = manage(&format!("token create {user}"));
            let output =
                site.workspace.command(args).env_remove("GRAPEVINE_USER").env("GRAPEVINE_TOKEN", token.trim()).output();
            let output = output.unwrap();
            (output.status.success(), Outcome::from(output).stdout)
        };
        eventually("the server has read the accounts", async || {
            run("eve", "status shop").0 && !run("bob", "status shop").0
        })
        .await;

        site.issue();
        let limited = "alice --name cert";
        for (user, args) in
            [("bob", "restart shop"), ("eve", "restart shop"), ("alice", "machines drain web-1"), (limited, PUSH)]
        {
            assert!(!run(user, args).0, "{user} may run {args}");
        }

        assert!(run("alice", PUSH).0);
        for args in ["status --service shop --json", "history cert --json"] {
            let (_, seen) = run(limited, args);
            assert!(seen.contains("cert") && !seen.contains("alice/key"), "{seen}");
        }
        assert!(!run(limited, "rollback cert").0);
        assert!(run(limited, "restart shop").0 && run("root", "machines drain web-1").0);
        let audit = fs::read_to_string(fleet.server.dir().join("audit.log")).unwrap();
        for parts in [["/sets", "alice/key"], ["/services/shop/restart", ":202"], ["/drain", "root"]] {
            assert!(audit.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{parts:?}: {audit}");
        }
    }
}
