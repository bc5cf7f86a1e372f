//! Runs the guide to secrets with one reader.

use grapevine_base::log_lines::LISTENING;
use grapevine_testbed::ports::free_ports;

use crate::manual::Machine;
use crate::manual::guide::steps;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn secret_examples_reach_a_labelled_machine() {
        let machine = Machine::new();
        let [api, local, _origin] = free_ports();
        let [invite, label, publish, narrow] = steps("docs/guides/secrets.md", &[]);
        machine.run("grapevine cluster init && mkdir tls && echo one >tls/key");
        let _server = machine.serve(api, local);
        machine.run(&format!("GRAPEVINE_URL=http://127.0.0.1:{api} GRAPEVINE_USER=ci"));
        let invitation = machine.run(&format!("{} --address 127.0.0.1:{local}", invite.script.trim()));
        machine.run(&format!("{} --data-dir db-1 --machine-name db-1", invitation.lines().next().unwrap()));
        let peer = "grapevine peer --port 0 --data-dir db-1 --deploy ci/db/tls=live";
        let reader = machine.start(peer, "[Status] reporting");
        assert!(machine.run(&label.script).contains("env=prod,role=db,tier=gold"));
        machine.follow(&publish, 0);
        assert!(machine.run("grapevine policy db/tls").contains("env=prod,role=db\n"));
        assert_eq!(machine.read("live/key"), "one\n");

        reader.terminate();
        let _reader = machine.start(peer, LISTENING);
        machine.run("until grapevine machines --label tier=gold | grep -q db-1; do sleep 0.2; done");
        machine.follow(&narrow, 0);
    }
}
