//! Reusable components. They take signals and callbacks, and only [`rollout`] chooses API requests.

pub mod action;
pub mod badge;
pub(crate) mod checkbox;
pub(crate) mod confirm;
pub mod dropdown;
pub mod file_row;
pub mod focus;
pub mod lab_lanes;
pub mod lazy;
pub(crate) mod list_controls;
pub mod navigation;
pub(crate) mod number_field;
pub mod peer_graph;
pub mod peer_row;
pub mod playback_screen;
pub mod player;
pub mod reactive;
pub mod rollout;
pub(crate) mod row_order;
pub mod shell_commands;
pub mod upload;
pub mod user_switch;
