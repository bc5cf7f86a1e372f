//! Released items that the product does not use. Each converts into or calls the current one.

pub(crate) mod machines;
mod methods;
pub(crate) mod print;
pub(crate) mod push;
pub(crate) mod request;
pub(crate) mod status;
pub(crate) mod watch;

pub(crate) mod publish {
    /// The wait of `push` and `rollback`.
    pub mod rollout {
        pub use crate::wait::quorum::Quorum;
    }
}
