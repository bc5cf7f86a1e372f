//! How new content under a name is rolled out.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const MAX_STAGES: usize = 20;
const MAX_SOAK_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Cumulative numbers or percentages of the machines that deploy the name, or `pause`. A final `100%` is implied.
    #[schema(value_type = Vec<Written>, inline, example = json!(["1", "25%", "pause", "100%"]))]
    pub stages: Vec<Stage>,
    /// Number of machines that may change their release at once.
    pub max_parallel: u32,
    /// A percentage of the online machines, which applies instead of `max_parallel`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_parallel_percent: Option<u32>,
    /// Number of machines that may fail without aborting the rollout.
    pub max_failures: u32,
    /// A percentage of the online machines, which applies instead of `max_failures`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_failures_percent: Option<u32>,
    /// How long a machine must stay healthy before the next one starts.
    pub soak_ms: u64,
    /// Whether all machines that change at once must be in one zone.
    pub one_zone_at_a_time: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "String")]
pub enum Stage {
    Machines(u32),
    Percent(u32),
    /// Waits for an operator.
    Pause,
}

/// A number of machines, or a share of the online machines that deploy the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    Machines(u32),
    Percent(u32),
}

#[derive(Deserialize, ToSchema)]
#[serde(untagged, expecting = "a number of machines, or text such as \"25%\" or \"pause\"")]
enum Written {
    Number(u32),
    Text(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    #[error("invalid stage {0:?}; expected a number of machines, a whole percentage from 1% to 100%, or `pause`")]
    Stage(String),
    #[error("invalid limit {0:?}; expected a number of machines, or a whole percentage up to 100%")]
    Limit(String),
    #[error("a policy needs from 1 to {MAX_STAGES} stages")]
    StageCount,
    #[error("stages are cumulative, so {later} cannot follow {earlier}")]
    Order { earlier: Stage, later: Stage },
    #[error("the limit of parallel trials must be at least 1")]
    Parallel,
    #[error("the soak must be at most 24 hours")]
    Soak,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            stages: vec![Stage::Machines(1), Stage::ALL],
            max_parallel: 1,
            max_parallel_percent: None,
            max_failures: 0,
            max_failures_percent: None,
            soak_ms: 10_000,
            one_zone_at_a_time: false,
        }
    }
}

impl Policy {
    /// Returns the default of a declared service: one machine, and then a quarter at a time.
    pub fn of_service() -> Self {
        Self::default().with_limits(Limit::Percent(25), Limit::Machines(0))
    }

    /// Combines the stricter value of each setting, for `total` machines.
    #[must_use]
    pub fn strictest(self, other: Self, total: usize) -> Self {
        let least = |limits: [Limit; 2]| if limits[1].of(total) < limits[0].of(total) { limits[1] } else { limits[0] };
        let parallel = least([self.parallel_limit(), other.parallel_limit()]);
        let failures = least([self.failure_limit(), other.failure_limit()]);
        let covered = |stages: &Vec<Stage>| stages.iter().map(|stage| stage.covers(total)).collect::<Vec<_>>();
        let policy = Self {
            soak_ms: self.soak_ms.max(other.soak_ms),
            one_zone_at_a_time: self.one_zone_at_a_time || other.one_zone_at_a_time,
            stages: std::cmp::min_by_key(self.stages, other.stages, |it| (!it.contains(&Stage::Pause), covered(it))),
            ..self
        };
        policy.with_limits(parallel, failures)
    }

    /// Returns the policy with a stage for all machines.
    ///
    /// # Errors
    /// Fails if a value is out of range, or a stage covers no more machines than an earlier one.
    pub fn validated(mut self) -> Result<Self, PolicyError> {
        if !(1..=MAX_STAGES).contains(&self.stages.len()) {
            return Err(PolicyError::StageCount);
        }
        for (index, &later) in self.stages.iter().enumerate() {
            let conflicts = |earlier: &&Stage| match (**earlier, later) {
                (Stage::Machines(before), Stage::Machines(after)) | (Stage::Percent(before), Stage::Percent(after)) => {
                    before >= after
                }
                (earlier, later) => earlier == Stage::ALL && later != Stage::Pause,
            };
            if let Some(&earlier) = self.stages.iter().take(index).find(conflicts) {
                return Err(PolicyError::Order { earlier, later });
            }
        }
        if !self.stages.contains(&Stage::ALL) {
            self.stages.push(Stage::ALL);
        }
        match self {
            Self { max_parallel: 0, .. } | Self { max_parallel_percent: Some(0), .. } => Err(PolicyError::Parallel),
            Self { max_parallel_percent: Some(percent @ 101..), .. }
            | Self { max_failures_percent: Some(percent @ 101..), .. } => {
                Err(PolicyError::Limit(format!("{percent}%")))
            }
            _ if self.stages.len() > MAX_STAGES => Err(PolicyError::StageCount),
            _ if self.soak_ms > MAX_SOAK_MS => Err(PolicyError::Soak),
            _ => Ok(self),
        }
    }

    pub fn parallel_limit(&self) -> Limit {
        self.max_parallel_percent.map_or(Limit::Machines(self.max_parallel), Limit::Percent)
    }

    pub fn failure_limit(&self) -> Limit {
        self.max_failures_percent.map_or(Limit::Machines(self.max_failures), Limit::Percent)
    }

    /// A percentage leaves the strictest number beside it.
    #[must_use]
    pub fn with_limits(self, parallel: Limit, failures: Limit) -> Self {
        let split = |limit, strictest| match limit {
            Limit::Machines(count) => (count, None),
            Limit::Percent(percent) => (strictest, Some(percent)),
        };
        let (max_parallel, max_parallel_percent) = split(parallel, 1);
        let (max_failures, max_failures_percent) = split(failures, 0);
        Self { max_parallel, max_parallel_percent, max_failures, max_failures_percent, ..self }
    }

    /// Returns how many of `total` machines may change at once.
    pub fn parallel(&self, total: usize) -> usize {
        self.parallel_limit().of(total).max(1)
    }

    /// Returns the policy with its limits as numbers of machines.
    #[must_use]
    pub fn resolved(&self, total: usize) -> Self {
        let number = |count: usize| Limit::Machines(u32::try_from(count).unwrap_or(u32::MAX));
        self.clone().with_limits(number(self.parallel(total)), number(self.failure_limit().of(total)))
    }

    /// Warns if no machine of several is left outside the first stage, unless that is plainly intended.
    pub fn warning(&self, total: usize) -> Option<String> {
        let first = self.stages.iter().find(|stage| **stage != Stage::Pause)?;
        (total > 1 && *first != Stage::Percent(100) && first.covers(total)? >= total).then(|| {
            format!(
                "the first stage, {first}, covers all {total} machines, so none waits for a later stage; stages are \
                 cumulative numbers of machines unless they end in %"
            )
        })
    }
}

impl Limit {
    /// Returns the limit for `total` machines, rounded down.
    pub fn of(self, total: usize) -> usize {
        match self {
            Self::Machines(count) => count as usize,
            Self::Percent(percent) => total * percent as usize / 100,
        }
    }
}

impl FromStr for Limit {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Self, PolicyError> {
        let limit = match text.trim().strip_suffix('%') {
            Some(percent) => percent.trim().parse().ok().filter(|percent| *percent <= 100).map(Self::Percent),
            None => text.trim().parse().ok().map(Self::Machines),
        };
        limit.ok_or_else(|| PolicyError::Limit(text.to_owned()))
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Machines(count) => write!(f, "{count}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl Stage {
    pub const ALL: Self = Self::Percent(100);

    /// Returns how many of `total` machines the stage covers, rounded up. `None` for a pause.
    pub(crate) fn covers(self, total: usize) -> Option<usize> {
        match self {
            Self::Machines(count) => Some(count as usize),
            Self::Percent(percent) => Some((total * percent as usize).div_ceil(100)),
            Self::Pause => None,
        }
    }
}

impl FromStr for Stage {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Self, PolicyError> {
        let number = |text: &str| text.trim().parse().ok().filter(|number| *number > 0);
        let stage = match text.trim().strip_suffix('%') {
            Some(percent) => number(percent).filter(|percent| *percent <= 100).map(Self::Percent),
            None if text.trim().eq_ignore_ascii_case("pause") => Some(Self::Pause),
            None => number(text).map(Self::Machines),
        };
        stage.ok_or_else(|| PolicyError::Stage(text.to_owned()))
    }
}

impl TryFrom<Written> for Stage {
    type Error = PolicyError;

    fn try_from(written: Written) -> Result<Self, PolicyError> {
        match written {
            Written::Number(count) => count.to_string().parse(),
            Written::Text(text) => text.parse(),
        }
    }
}

impl From<Stage> for String {
    fn from(stage: Stage) -> Self {
        stage.to_string()
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Machines(count) => write!(f, "{count}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
            Self::Pause => f.write_str("pause"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stages(text: &str) -> Result<String, PolicyError> {
        let stages = text.split(',').map(str::parse).collect::<Result<_, _>>()?;
        let policy = Policy { stages, ..Policy::default() }.validated()?;
        Ok(policy.stages.iter().map(Stage::to_string).collect::<Vec<_>>().join(","))
    }

    #[test]
    fn stages_grow_and_end_with_all_machines() {
        assert_eq!(stages("1, 25 %,Pause").as_deref(), Ok("1,25%,pause,100%"));
        assert_eq!(stages("10%,5,100%,pause").as_deref(), Ok("10%,5,100%,pause"));
        for invalid in ["", "0", "0%", "101%", "2.5%", "-1", "all", "2,2", "50%,pause,25%", "100%,3"] {
            assert!(stages(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn percentages_round_down_and_numbers_keep_their_json() {
        let policy = Policy::default().with_limits("25 %".parse().unwrap(), "10%".parse().unwrap());
        let limits = |policy: Policy| format!("{} {}", policy.parallel_limit(), policy.failure_limit());
        assert_eq!([3, 19, 20].map(|total| limits(policy.resolved(total))), ["1 0", "4 1", "5 2"]);
        assert!(!serde_json::to_string(&policy.resolved(3)).unwrap().contains("percent"));
        for invalid in ["", "101%", "-1", "2.5%"] {
            assert!(invalid.parse::<Limit>().is_err(), "{invalid}");
        }
        for invalid in [0, 101] {
            assert!(Policy { max_parallel_percent: Some(invalid), ..policy.clone() }.validated().is_err(), "{invalid}");
        }
    }

    #[test]
    fn first_stage_that_covers_several_machines_is_a_warning() {
        let policy = Policy { stages: vec![Stage::Machines(10), Stage::Pause, Stage::ALL], ..Policy::default() };
        assert_eq!([1, 3, 10, 11].map(|total| policy.warning(total).is_some()), [false, true, true, false]);
        assert_eq!(Policy { stages: vec![Stage::Percent(100)], ..policy }.warning(3), None);
    }

    #[test]
    fn json_has_defaults_and_takes_numbers_as_stages() {
        let policy: Policy = serde_json::from_str(r#"{ "stages": [2, "100%"] }"#).unwrap();
        assert_eq!(policy, Policy { stages: vec![Stage::Machines(2), Stage::ALL], ..Policy::default() });
        assert_eq!(serde_json::to_value(&policy).unwrap()["stages"], serde_json::json!(["2", "100%"]));
    }
}
