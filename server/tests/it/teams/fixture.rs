//! A cluster with accounts, whose machines run services, and the people who work on it.

use std::collections::BTreeMap;
use std::process::Command;

use grapevine_testbed::client::{Outcome, Workspace};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::timers_divided_by;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

/// A page with this word fails its health check, whose output then quotes it.
pub(crate) const BROKEN: &str = "broken";

/// A machine, the name of its service, and that service's artifacts.
pub(crate) type Layout<'a> = (&'a str, &'a str, &'a [&'a str]);

pub(crate) struct Team {
    pub(crate) workspace: Workspace,
    url: String,
    /// By the name under which a test uses them.
    tokens: BTreeMap<String, String>,
    pub(crate) machines: Vec<Node>,
}

impl Team {
    /// Starts the machines, each with `flags`, and then creates the user `admin`. A machine's first artifact is linked at `MACHINE/0`.
    pub(crate) async fn start(fleet: &Fleet, layouts: &[Layout<'_>], flags: &[&str]) -> Self {
        let workspace = Workspace::new(fleet);
        let mut machines = Vec::new();
        for (machine, service, artifacts) in layouts {
            let link = |index: usize| workspace.path(&format!("{machine}/{index}")).display().to_string();
            let deploy: Vec<_> =
                artifacts.iter().enumerate().map(|(at, name)| format!("{name}={}", link(at))).collect();
            let health = json!(["sh", "-c", format!("! grep {BROKEN} {}/page", link(0))]);
            let config = format!("{machine}/peer.toml");
            workspace.write(
                &config,
                format!(
                    "[[peer.service]]\nname = '{service}'\ndeploy = {}\nreload = ['true']\nhealth = {health}\n\
                     timeout = '2s'\npolicy = {{ soak = '0s' }}\n",
                    json!(deploy)
                ),
            );
            let peer = fleet.new_machine(machine).variables([timers_divided_by(10)]).flags(flags);
            machines.push(peer.config(&workspace.path(&config)).start().await);
        }
        fleet
            .wait_for_machines(|all| all.iter().filter(|it| !it.deployments.is_empty()).count() == layouts.len())
            .await;

        let data = format!("--data-dir {}", fleet.server.dir().display());
        workspace.run(&format!("user add admin --role admin {data}"));
        let token = workspace.run(&format!("token create admin {data}")).trim().to_owned();
        Self { workspace, url: fleet.url.clone(), tokens: [("admin".to_owned(), token)].into(), machines }
    }

    /// Adds a user with a token and these grants, through the API.
    pub(crate) fn add(&mut self, user: &str, role: &str, grants: &[&str]) {
        self.run("admin", &format!("user add {user} --role {role}"));
        for grant in grants {
            self.run("admin", &format!("user grant {user} {grant}"));
        }
        self.add_token(user, user);
    }

    /// `arguments` are those of `token create`.
    pub(crate) fn add_token(&mut self, name: &str, arguments: &str) {
        let token = self.run("admin", &format!("token create {arguments}"));
        self.keep_token(name, &token);
    }

    pub(crate) fn keep_token(&mut self, name: &str, token: &str) {
        self.tokens.insert(name.to_owned(), token.trim().to_owned());
    }

    pub(crate) fn token(&self, who: &str) -> &str {
        &self.tokens[who]
    }

    /// Prepares a command that has only the server's URL and a token.
    pub(crate) fn command(&self, who: &str, args: &str) -> Command {
        let mut command = self.workspace.command(args);
        command.env_remove("GRAPEVINE_USER").env("GRAPEVINE_TOKEN", self.token(who));
        command
    }

    /// Runs a command, asserts its exit status, and returns all its output.
    #[track_caller]
    pub(crate) fn expect(&self, who: &str, status: i32, args: &str) -> String {
        let outcome = Outcome::from(self.command(who, args).output().unwrap());
        assert_eq!(outcome.status, Some(status), "{who}: {args}: {outcome:#?}");
        [outcome.stdout, outcome.stderr].concat()
    }

    #[track_caller]
    pub(crate) fn says(&self, who: &str, status: i32, args: &str, text: &str) {
        let printed = self.expect(who, status, args);
        assert!(printed.contains(text), "{who}: {args}: no {text:?} in:\n{printed}");
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub(crate) fn run(&self, who: &str, args: &str) -> String {
        let outcome = Outcome::from(self.command(who, args).output().unwrap());
        assert_eq!(outcome.status, Some(0), "{who}: {args}: {outcome:#?}");
        outcome.stdout
    }

    /// Pushes a directory with one `page`. `args` begin with the name.
    #[track_caller]
    pub(crate) fn push(&self, who: &str, status: i32, page: &str, args: &str) -> String {
        self.workspace.write("source/page", page);
        self.expect(who, status, &format!("push source --name {args}"))
    }

    pub(crate) fn live(&self, machine: &str, artifact: usize) -> String {
        self.workspace.read(&format!("{machine}/{artifact}/page"))
    }

    pub(crate) fn id_of(&self, artifact: &str) -> String {
        let versions: Value = serde_json::from_str(&self.run("admin", &format!("history {artifact} --json"))).unwrap();
        versions[0]["id"].as_str().unwrap().to_owned()
    }

    pub(crate) fn request(&self, client: &reqwest::Client, who: &str, method: Method, path: &str) -> RequestBuilder {
        client.request(method, format!("{}{path}", self.url)).bearer_auth(self.token(who))
    }
}
