//! Prints a roster without disks, labels and zones.

use std::io::{self, Write};

use shared::wire::deploy_status::MachineDetailsOut;
use shared::wire::fleet::MachineOut;
use shared::wire::labels::Labels;

use crate::machines::print_roster;

/// # Errors
/// Fails if `out` cannot be written.
pub fn print(machines: Vec<MachineOut>, json: bool, out: &mut impl Write) -> io::Result<()> {
    let without_disks = |machine| MachineDetailsOut {
        hold: None,
        machine,
        disks: Vec::new(),
        labels: Labels::default(),
        zone: None,
        deployments: Vec::new(),
    };
    print_roster(machines.into_iter().map(without_disks).collect(), json, out)
}
