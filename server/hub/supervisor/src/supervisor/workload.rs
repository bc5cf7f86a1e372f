//! What the local peers run beside the overlay, as in `serve --demo`.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use grapevine_base::shutdown::Tasks;
use grapevine_deploy::deploy::Deployer;

pub trait Workload: Debug + Send + Sync {
    /// Starts the service of the local peer `number`, whose data directory is `dir`. It runs until `tasks` is cancelled.
    /// Returns the machine's name and its deployer.
    ///
    /// # Errors
    /// Fails if the service cannot listen.
    fn start(&self, number: usize, dir: &Path, tasks: &Tasks) -> io::Result<(String, Arc<Deployer>)>;

    /// Returns the address at which a machine's service last listened.
    fn address(&self, machine: &str) -> Option<SocketAddr>;
}
