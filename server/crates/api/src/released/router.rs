//! The router with a monitor of its own.

use axum::Router;

use crate::monitor::{Host, Monitor};
use crate::routes::ui::Asset;
use crate::{AppState, monitored_router};

/// Builds the server's router: API, API docs, sign-in page and dashboard.
pub fn router(state: AppState, assets: &'static [Asset]) -> Router {
    monitored_router(state, assets, &Monitor::new("serve", Host::default()))
}
