//! The dashboard files that `build.rs` embeds in the binary.

use grapevine_api::routes::ui::Asset;

pub static DASHBOARD: &[Asset] = include!(concat!(env!("OUT_DIR"), "/dashboard.rs"));
