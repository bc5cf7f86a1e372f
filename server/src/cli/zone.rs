//! The flag of `grapevine serve` and `peer` that names the machine's zone. Internal.

use clap::Args;
use shared::wire::zone::Zone;

#[derive(Debug, Default, Args)]
pub struct ZoneFlag {
    /// Data centre or availability zone of this machine, such as eu-west-1a. The machines of a zone download about one
    /// copy of each file from outside it, and share that.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_ZONE", help_heading = "Network")]
    pub zone: Option<Zone>,
}
