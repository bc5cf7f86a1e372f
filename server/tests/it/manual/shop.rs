//! Runs the manual's service on four machines behind its two load balancers, under constant requests.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::nginx::Nginx;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::prerequisites::require;
use grapevine_testbed::process::write_script;
use grapevine_testbed::process_group::ProcessGroup;
use grapevine_testbed::wait::eventually;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use crate::manual::{examples, loopback, replace_ports, root};

/// The last one joins later.
const MACHINES: usize = 5;
const KEY_TABLE: &str = "[[peer.service.deploy]]\nname = 'ci/shop.key'\npath = '/srv/shop/key'\n";
/// Stands in for systemd on a machine whose directory and port are in the environment. The verb follows one option.
const SYSTEMCTL: &str = r#"#!/bin/sh
cd "$SHOP_DIR"
shift
case $1 in
    show)
        printf '%s\n' Id=shop.service LoadState=loaded NRestarts=0 UnitFileState=enabled NeedDaemonReload=no
        if pid=$(cat pid 2>/dev/null); then
            printf 'ActiveState=active\nSubState=running\nInvocationID=%032d\n' "$pid"
        else
            printf '%s\n' ActiveState=inactive SubState=dead InvocationID=
        fi
        exit ;;
    restart | stop) echo "$1" >>calls ;;
    *) exit 0 ;;
esac
if [ -e pid ]; then
    kill -9 "$(cat pid)"
    rm pid
fi
[ "$1" = restart ] || exit 0
cd live
python3 -S shop.py "$SHOP_DIR" "$SHOP_PORT" >/dev/null 2>&1 &
echo $! >"$SHOP_DIR/pid"
"#;

/// Returns a block of the drain recipes, with loopback as the balancer's address.
fn recipe(language: &str, index: usize) -> String {
    let page = fs::read_to_string(root().join("docs/guides/drain-commands.md")).unwrap();
    let block = page.split(&format!("```{language}\n")).nth(index + 1).unwrap().split("```").next().unwrap();
    block.replace("0.0.0.0", "127.0.0.1")
}

/// Repeats the line of the first machine for each port, in place of the documented machines.
fn with_machines(block: &str, front: u16, ports: &[u16]) -> String {
    let expand = |line: &str| match line {
        _ if line.contains("10.0.0.12") => String::new(),
        _ if line.contains("10.0.0.11") => {
            let own = |port| {
                line.replace("10.0.0.11:8081", &format!("127.0.0.1:{port}")).replace("web-1", &format!("p{port}"))
            };
            ports.iter().map(own).collect()
        }
        _ => line.to_owned(),
    };
    replace_ports(block, &[(8088, front)]).split_inclusive('\n').map(expand).collect()
}

struct Shop {
    workspace: Workspace,
    peers: Vec<Node>,
    proxies: Vec<Nginx>,
    /// For each machine, the ports of the service and of its proxy for each balancer.
    ports: [[u16; 3]; MACHINES],
}

impl Shop {
    fn dir(&self, number: usize) -> PathBuf {
        self.workspace.path(&format!("web-{number}"))
    }

    /// Publishes `definition` for each machine, which all share a file system and a network.
    fn define(&self, definition: &str, status: i32) -> String {
        for (number, [port, ..]) in self.ports.iter().enumerate() {
            let own = replace_ports(definition, &[(8080, *port)]).replace("ci/", "alice/");
            let own = own.replace("/srv/shop", self.dir(number).to_str().unwrap());
            let own = own.replacen('\n', &format!("\nlabels = 'host=web-{number}'\n"), 1);
            self.workspace.write(&format!("fleet/web-{number}.toml"), own);
        }
        self.workspace.expect(status, "push fleet --wait 2m").stdout
    }

    async fn add_machine(&mut self, fleet: &Fleet) {
        let number = self.peers.len();
        let name = format!("web-{number}");
        let variables = [
            ("PATH", format!("{}:{}", self.workspace.path("bin").display(), std::env::var("PATH").unwrap())),
            // The health check must ignore it.
            ("http_proxy", "http://127.0.0.1:1".to_owned()),
            ("no_proxy", String::new()),
            ("SHOP_DIR", self.dir(number).display().to_string()),
            ("SHOP_PORT", self.ports[number][0].to_string()),
        ];
        let machine = fleet.new_machine(&name).labels(&format!("host={name}")).flags(&["--config-from", "alice/fleet"]);
        self.peers.push(machine.variables(variables.map(|(name, value)| (name.to_owned(), value))).start().await);
    }

    /// Adds the next machine to both balancers.
    async fn add_proxy(&mut self) {
        let number = self.proxies.len();
        let [service, for_nginx, for_haproxy] = self.ports[number];
        let server = |(port, index)| {
            let locations = replace_ports(&recipe("nginx", index), &[(8080, service)]);
            format!(
                "server {{ listen 127.0.0.1:{port}; {} }}",
                locations.replace("/srv/shop", self.dir(number).to_str().unwrap())
            )
        };
        self.proxies.push(Nginx::start(&[(for_nginx, 0), (for_haproxy, 2)].map(server).concat(), for_haproxy).await);
    }

    /// Returns the number of restarts on each machine since the last call.
    fn take_restarts(&self) -> Vec<usize> {
        let take = |number| {
            let calls = format!("web-{number}/calls");
            let count = self.workspace.read(&calls).matches("restart").count();
            self.workspace.write(&calls, "");
            count
        };
        (0..self.peers.len()).map(take).collect()
    }

    fn push(&self, path: &str, text: &str, args: &str, status: i32) -> String {
        self.workspace.write(path, text);
        self.workspace.expect(status, &format!("push {args}")).stdout
    }

    /// Upgrades the first machine that has the page `page`, while it soaks.
    async fn restart_peer_in_soak(&mut self, page: &str) {
        let is_soaking = |number: &usize| {
            let read = |path: &str| self.workspace.read(&format!("web-{number}/{path}"));
            let state: serde_json::Value = serde_json::from_str(&read(".live.releases/state.json")).unwrap();
            let is_drained = matches!(state["service"]["phase"].as_str(), Some("draining" | "drained" | "undraining"));
            read("live/page") == page && state["trial"]["soak"].is_object() && !is_drained
        };
        eventually("a machine soaks", async || (0..self.peers.len()).any(|number| is_soaking(&number))).await;
        let number = (0..self.peers.len()).find(is_soaking).unwrap();
        self.peers[number].stop();
        self.peers[number].restart();
    }
}

/// Returns the pages that were served, and the number of orders. Panics at the first failed request.
async fn request_until(port: u16, is_over: Arc<AtomicBool>) -> (BTreeSet<String>, usize) {
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let url = format!("http://127.0.0.1:{port}/");
    let mut pages = BTreeSet::new();
    let mut orders = 0;
    while !is_over.load(Ordering::Relaxed) {
        for request in [client.get(&url), client.post(&url).body("order\n")] {
            pages.insert(request.send().await.unwrap().error_for_status().unwrap().text().await.unwrap());
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        orders += 1;
    }
    (pages, orders)
}

/// Starts four machines, which link the code before the settings exist.
async fn open(fleet: &Fleet, definition: &str, ports: [[u16; 3]; MACHINES]) -> Shop {
    let mut shop = Shop { workspace: Workspace::new(fleet), peers: Vec::new(), proxies: Vec::new(), ports };
    fs::create_dir(shop.workspace.path("bin")).unwrap();
    write_script(shop.workspace.path("bin/systemctl"), SYSTEMCTL);
    write_script(shop.workspace.path("bin/journalctl"), "#!/bin/sh\n");
    shop.workspace.write("shop/shop.py", include_str!("shop/shop.py"));
    for _ in 1..MACHINES {
        shop.add_machine(fleet).await;
    }
    shop.define(definition, 0);
    let report = shop.push("shop/page", "one", "shop --wait 2m", 0);
    assert!(report.contains("4 of 4 machines done") && report.contains("because it lacks alice/shop.env"), "{report}");
    shop.push("shop.env", "red", "shop.env --public --wait 2m", 0);
    assert_eq!(shop.take_restarts(), [1; 4], "the first start");
    for _ in 1..MACHINES {
        shop.add_proxy().await;
    }
    shop
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn no_change_of_a_service_costs_a_request() {
        require(&["curl", "haproxy", "python3"]);
        let fleet = Fleet::cluster(0, &[]);
        let [mut definition, _ready] = examples("docs/guides/drain-commands.md", &[]);
        let fronts @ [nginx_port, haproxy_port] = free_ports();
        let ports = std::array::from_fn(|_| free_ports());
        let mut shop = open(&fleet, &definition, ports).await;
        let _nginx =
            Nginx::start(&with_machines(&recipe("nginx", 1), nginx_port, &ports.map(|it| it[1])), nginx_port).await;
        shop.workspace.write("haproxy.cfg", with_machines(&recipe("haproxy", 0), haproxy_port, &ports.map(|it| it[2])));
        let start = format!("exec haproxy -db -f {}", shop.workspace.path("haproxy.cfg").display());
        let _haproxy = ProcessGroup::spawn(&["sh", "-c", &start], &shop.workspace.path("haproxy.log"), &[]);
        eventually("HAProxy has checked its servers", async || shop.workspace.read("haproxy.log").contains("is DOWN"))
            .await;
        let is_over = Arc::new(AtomicBool::new(false));
        let clients: JoinSet<_> = fronts.into_iter().map(|port| request_until(port, Arc::clone(&is_over))).collect();

        definition += KEY_TABLE;
        shop.define(&definition, 0);
        shop.push("shop.key", "key", "shop.key --wait 2m", 0);
        assert_eq!(shop.take_restarts(), [1; 4], "another name");

        shop.push("shop/page", "two", "shop --detach", 0);
        shop.push("shop.env", "blue", "shop.env --detach", 0);
        shop.restart_peer_in_soak("two").await;
        shop.workspace.run("status --wait 3m");
        assert_eq!(shop.take_restarts(), [2; 4], "two names, and a restart of a peer");

        definition = definition.replace("/srv/shop/env", "/srv/shop/environment");
        shop.define(&definition, 0);
        assert_eq!(shop.take_restarts(), [1; 4], "another path");

        shop.workspace.run("rollback shop --wait 2m");
        shop.add_machine(&fleet).await;
        eventually("the new machine has the service", async || shop.workspace.read("web-4/calls").contains("restart"))
            .await;
        shop.workspace.run("status --wait 2m");
        shop.add_proxy().await;
        assert_eq!(shop.take_restarts(), [1; 5], "a rollback, and a new machine");

        let report = shop.push("shop/page", "broken", "shop --wait 2m", 1);
        assert!(
            report.contains("/healthz responded with 500") && report.contains("all 5 machines are on v3"),
            "{report}"
        );
        assert_eq!(shop.take_restarts().iter().sum::<usize>(), 2, "a release that never becomes healthy");

        is_over.store(true, Ordering::Relaxed);
        let results = clients.join_all().await;
        for (pages, _) in &results {
            assert!(
                ["one red", "one red key", "two blue key", "one blue key"].iter().all(|it| pages.contains(*it)),
                "{pages:?}"
            );
        }
        shop.define(&definition.replacen('\n', "\nremoved = true\n", 1), 0);
        let mut stored = 0;
        for number in 0..MACHINES {
            assert_eq!(shop.workspace.read(&format!("web-{number}/calls")), "stop\n");
            assert!(!shop.dir(number).join(".live.releases").exists() && !shop.dir(number).join("live").is_symlink());
            stored += shop.workspace.read(&format!("web-{number}/.live.shared/uploads/orders")).lines().count();
        }
        assert_eq!(stored, results.iter().map(|(_, orders)| orders).sum::<usize>(), "each order is stored once");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nginx_recipe_skips_a_dead_machine_and_forwards_the_host() {
        let [front, dead, alive, service] = free_ports();
        // A listener with a full backlog drops SYNs, like a machine that is switched off.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(loopback(dead)).unwrap();
        let _listener = socket.listen(1).unwrap();
        let _first = TcpStream::connect(loopback(dead)).await.unwrap();
        let _second = TcpStream::connect(loopback(dead)).await.unwrap();

        let balancer = with_machines(&recipe("nginx", 1), front, &[dead, alive]);
        let locations = replace_ports(&recipe("nginx", 0), &[(8080, service)]);
        let proxy = format!("server {{ listen 127.0.0.1:{alive}; {locations} }}");
        let echo = format!("server {{ listen 127.0.0.1:{service}; return 200 $http_host; }}");
        let _nginx = Nginx::start(&format!("{balancer} {proxy} {echo}"), front).await;
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
        for _ in 0..2 {
            let request = client.get(format!("http://127.0.0.1:{front}/")).header("Host", "shop.example");
            let response = request.timeout(Duration::from_secs(30)).send().await.unwrap();
            assert_eq!(response.text().await.unwrap(), "shop.example");
        }
    }
}
