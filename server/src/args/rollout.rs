//! The flags of `grapevine policy` and `grapevine rollout`.

use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use grapevine_base::flag_values::duration;
use grapevine_base::names::Name;
use grapevine_control::wire::policy::{Limit, Policy, Stage};

use crate::args::names::NameFlags;

/// Arguments of `grapevine policy`.
#[derive(Debug, Clone, Args)]
pub struct PolicyFlags {
    /// Artifact whose policy to show or change, even before its first version. An admin may give any owner's artifact, or
    /// `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_POLICY_NAME")]
    pub name: Name,
    /// Cumulative numbers or percentages of the machines that deploy the artifact, such as 1,25%,100%. `pause` waits for
    /// `grapevine rollout resume`. A final 100% is implied.
    #[arg(long, value_name = "LIST", value_delimiter = ',', env = "GRAPEVINE_POLICY_STAGES")]
    pub stages: Vec<Stage>,
    /// Number or percentage of machines that may change their release at once, in a rollout or on the way back.
    #[arg(long, value_name = "N", env = "GRAPEVINE_POLICY_MAX_PARALLEL")]
    pub max_parallel: Option<Limit>,
    /// Number or percentage of machines that may fail without aborting the rollout.
    #[arg(long, value_name = "N", env = "GRAPEVINE_POLICY_MAX_FAILURES")]
    pub max_failures: Option<Limit>,
    /// How long each machine must stay healthy before another one starts.
    #[arg(long, value_name = "DURATION", value_parser = duration, env = "GRAPEVINE_POLICY_SOAK")]
    pub soak: Option<Duration>,
    /// Never change machines of two zones at once. `--one-zone-at-a-time=false` lifts that.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = BoolishValueParser::new(), hide_possible_values = true, env = "GRAPEVINE_POLICY_ONE_ZONE_AT_A_TIME")]
    pub one_zone_at_a_time: Option<bool>,
    /// Remove the policy. The service's own then applies; without one, a push reaches all machines at once.
    #[arg(long, env = "GRAPEVINE_POLICY_CLEAR")]
    pub clear: bool,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine rollout`.
#[derive(Debug, Clone, Args)]
pub struct RolloutFlags {
    /// Artifact whose rollout to control or, for an admin, `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_ROLLOUT_NAME")]
    pub name: Name,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Subcommands of `grapevine rollout`.
#[derive(Debug, Clone, Subcommand)]
pub enum Rollout {
    /// Let the machines that are updating finish, and start no others.
    #[command(after_help = "Examples:\n  grapevine rollout pause web/nginx")]
    Pause(RolloutFlags),
    /// Continue after a pause.
    #[command(after_help = "Examples:\n  grapevine rollout resume web/nginx")]
    Resume(RolloutFlags),
    /// Return every machine to the latest version, which the candidate would have replaced.
    #[command(after_help = "Examples:\n  grapevine rollout abort web/nginx")]
    Abort {
        /// Revert all machines at once, whatever `max-parallel` allows.
        #[arg(long, env = "GRAPEVINE_ROLLOUT_NOW")]
        now: bool,
        #[command(flatten)]
        flags: RolloutFlags,
    },
}

impl PolicyFlags {
    pub(super) fn validation_error(&self) -> Option<String> {
        if self.clear && self.has_changes() {
            return Some("--clear cannot be combined with flags that set the policy".to_owned());
        }
        self.applied_to(Policy::default()).validated().err().map(|error| error.to_string())
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.stages.is_empty()
            || self.max_parallel.is_some()
            || self.max_failures.is_some()
            || self.soak.is_some()
            || self.one_zone_at_a_time.is_some()
    }

    pub(crate) fn applied_to(&self, policy: Policy) -> Policy {
        let parallel = self.max_parallel.unwrap_or(policy.parallel_limit());
        let failures = self.max_failures.unwrap_or(policy.failure_limit());
        let policy = policy.with_limits(parallel, failures);
        Policy {
            soak_ms: self.soak.map_or(policy.soak_ms, |soak| u64::try_from(soak.as_millis()).unwrap_or(u64::MAX)),
            one_zone_at_a_time: self.one_zone_at_a_time.unwrap_or(policy.one_zone_at_a_time),
            stages: if self.stages.is_empty() { policy.stages } else { self.stages.clone() },
            ..policy
        }
    }
}

/// Arguments of `grapevine lock`.
#[derive(Debug, Clone, Args)]
pub struct Lock {
    /// Artifact, or service with all its artifacts that you may operate.
    #[arg(value_name = "NAME", env = "GRAPEVINE_LOCK_NAME")]
    pub name: Name,
    /// Why releases must stop, in at most 1,000 bytes. Each refusal shows it.
    #[arg(short, long, value_name = "REASON", value_parser = crate::args::values::message, allow_hyphen_values = true, env = "GRAPEVINE_MESSAGE")]
    pub message: Option<String>,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine unlock`.
#[derive(Debug, Clone, Args)]
pub struct Unlock {
    /// Artifact, or service with all its artifacts that you may operate.
    #[arg(value_name = "NAME", env = "GRAPEVINE_UNLOCK_NAME")]
    pub name: Name,
    #[command(flatten)]
    pub common: NameFlags,
}
