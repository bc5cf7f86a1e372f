//! The flags of `grapevine concurrency`.

use std::ops::RangeInclusive;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use grapevine_base::flag_values::milliseconds_in;
use shared::wire::lab::LabConfig;

/// Arguments of `grapevine concurrency`. Ranges and defaults come from `LabConfig`, as in the REST API.
#[derive(Debug, Clone, Args)]
pub struct Concurrency {
    /// Number of producer threads.
    #[arg(
        long, value_name = "N", default_value_t = LabConfig::default().producers,
        value_parser = within(LabConfig::THREADS), env = "GRAPEVINE_CONCURRENCY_PRODUCERS"
    )]
    pub producers: u32,
    /// Number of consumer threads.
    #[arg(
        long, value_name = "N", default_value_t = LabConfig::default().consumers,
        value_parser = within(LabConfig::THREADS), env = "GRAPEVINE_CONCURRENCY_CONSUMERS"
    )]
    pub consumers: u32,
    /// Number of semaphore permits, which limits how many producers work at once.
    #[arg(
        long, value_name = "N", default_value_t = LabConfig::default().permits,
        value_parser = within(LabConfig::THREADS), env = "GRAPEVINE_CONCURRENCY_PERMITS"
    )]
    pub permits: u32,
    /// Queue capacity. Producers block while the queue is full.
    #[arg(
        long, value_name = "N", default_value_t = LabConfig::default().queue_capacity,
        value_parser = within(LabConfig::PACKETS), env = "GRAPEVINE_CONCURRENCY_QUEUE"
    )]
    pub queue: u32,
    /// Number of items per producer.
    #[arg(
        long, value_name = "N", default_value_t = LabConfig::default().packets,
        value_parser = within(LabConfig::PACKETS), env = "GRAPEVINE_CONCURRENCY_ITEMS"
    )]
    pub items: u32,
    /// Maximum time to produce or consume one item, in milliseconds or with a unit. The minimum is a quarter of this.
    #[arg(
        long, value_name = "DURATION", default_value_t = LabConfig::default().work_ms,
        value_parser = milliseconds_in(LabConfig::WORK_MS), env = "GRAPEVINE_CONCURRENCY_PACE"
    )]
    pub pace: u32,
    /// Number of threads in the race condition demo.
    #[arg(
        long, value_name = "N", default_value_t = LabConfig::default().race_threads,
        value_parser = within(LabConfig::THREADS), env = "GRAPEVINE_CONCURRENCY_RACE_THREADS", help_heading = "Race condition"
    )]
    pub race_threads: u32,
    /// Run time of each synchronisation method in the race condition demo, in milliseconds or with a unit.
    #[arg(
        long, value_name = "DURATION", default_value_t = LabConfig::default().race_ms,
        value_parser = milliseconds_in(LabConfig::RACE_MS), env = "GRAPEVINE_CONCURRENCY_RACE_MS", help_heading = "Race condition"
    )]
    pub race_ms: u32,
    /// Seed for the work durations; random by default. Thread scheduling remains nondeterministic.
    #[arg(long, value_name = "S", env = "GRAPEVINE_CONCURRENCY_SEED")]
    pub seed: Option<u32>,
    /// Print the result as one JSON object in the REST API's format, instead of the threads' log.
    #[arg(long, env = "GRAPEVINE_CONCURRENCY_JSON")]
    pub json: bool,
}

fn within(range: RangeInclusive<u32>) -> RangedU64ValueParser<u32> {
    RangedU64ValueParser::new().range(u64::from(*range.start())..=u64::from(*range.end()))
}
