//! Reusable components. They take signals and callbacks and make no API requests.

pub mod badge;
pub mod changing;
pub mod choice;
pub mod commands;
pub mod file_row;
pub mod focus;
pub mod lab_lanes;
pub mod later;
pub mod peer_graph;
pub mod peer_row;
pub mod player;
pub mod screen;
pub mod upload;
pub mod user_switch;
