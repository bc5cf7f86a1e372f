//! Serialization formats of the status protocol, the REST API and stored state. [`shared::wire`] has the others.

pub mod ability;
pub mod condition_code;
pub mod delivery;
pub mod deploy_report;
pub mod deploy_state;
pub mod deploy_status;
pub mod halt;
pub mod known;
pub mod machine;
pub mod notification;
pub mod policy;
pub mod prefetch;
pub mod publication;
pub mod readiness;
pub mod release_status;
pub mod releases;
pub mod rollout;
pub mod roster;
pub mod service;
pub mod slot;
pub mod status_message;
pub mod trial;
pub mod turn;
pub mod wait;
