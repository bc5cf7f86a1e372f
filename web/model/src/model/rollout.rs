//! A version's progress to all machines. The server renders it too.

pub use grapevine_control::trace::progress::{Progress, Rollout};
pub(crate) use grapevine_control::trace::progress::{announced_count, summary};
