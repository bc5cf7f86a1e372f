//! The roster without disks, labels, zones, holds and deployments.
#![expect(clippy::missing_errors_doc, reason = "each function fails like the one that it calls")]

use std::io::{self, Write};

use shared::wire::fleet::MachineOut;

use crate::client::Client;
use crate::error::ClientError;
use crate::machines::{forget_named, print_removal, print_roster};

pub fn print(machines: Vec<MachineOut>, json: bool, out: &mut impl Write) -> io::Result<()> {
    print_roster(machines.into_iter().map(Into::into).collect(), json, out)
}

pub async fn forget(client: &Client, name: &str) -> Result<MachineOut, ClientError> {
    forget_named(client, name).await.map(Into::into)
}

pub fn print_forgotten(machine: &MachineOut, json: bool, out: &mut impl Write) -> io::Result<()> {
    print_removal(&machine.clone().into(), json, out)
}
