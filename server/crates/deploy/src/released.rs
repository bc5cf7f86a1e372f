//! Released items that the product does not use. Each calls its current counterpart.

use std::sync::Arc;

use grapevine_base::shutdown::Tasks;

use crate::deploy::target::Target;
use crate::deploy::{Deployer, Deployment, Options};

impl Deployer {
    /// Starts the deployments, which run until `tasks` is cancelled. The caller registers the result as an observer.
    pub fn start(deployments: Vec<Deployment>, keep_free_bytes: Option<u64>, tasks: &Tasks) -> Arc<Self> {
        let options = Options { keep_free_bytes, ..Options::default() };
        Self::spawn(deployments.into_iter().map(Target::from).collect(), options, tasks)
    }
}
