//! A private PgBouncer in front of a [`Postgres`](crate::postgres::Postgres).

use std::net::{Ipv4Addr, TcpStream};

use tempfile::TempDir;

use crate::ports::free_ports;
use crate::postgres::{PASSWORD, as_server_user, hand_over, write_private};
use crate::process_group::ProcessGroup;
use crate::wait::wait_for;

/// Field order matters: the server must stop before its directory is deleted.
#[derive(Debug)]
pub struct PgBouncer {
    pub port: u16,
    _server: ProcessGroup,
    _dir: TempDir,
}

impl PgBouncer {
    /// Forwards every database to the server at `target`. `settings` are lines of its configuration.
    pub fn start(target: u16, settings: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("grapevine-pgbouncer").tempdir().unwrap();
        hand_over(dir.path());
        let [port] = free_ports();
        let [users, config] = ["users", "config.ini"].map(|name| dir.path().join(name));
        write_private(&users, &format!("\"grapevine\" \"{PASSWORD}\"\n"));
        let text = format!(
            "[databases]\n* = host=127.0.0.1 port={target}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             unix_socket_dir =\nauth_type = plain\nauth_file = {}\n{settings}\n",
            users.display()
        );
        write_private(&config, &text);
        let command = as_server_user("pgbouncer");
        let command: Vec<&str> = command.iter().map(String::as_str).chain(config.to_str()).collect();
        let server = ProcessGroup::spawn(&command, &dir.path().join("log"), &[]);
        wait_for("PgBouncer", || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok());
        Self { port, _server: server, _dir: dir }
    }
}
