//! The roster that a server has saved, in which `grapevine cluster` looks up names.

use grapevine_fleet::store::member_names;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::wait::eventually;

/// The server saves the roster twice a second, so the API lists a machine earlier.
pub(crate) async fn wait_until_saved(fleet: &Fleet, name: &str) {
    let is_saved = async || member_names(fleet.server.dir()).unwrap().iter().any(|(saved, _)| saved == name);
    eventually(&format!("the server has saved the name {name}"), is_saved).await;
}
