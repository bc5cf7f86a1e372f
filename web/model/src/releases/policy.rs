//! A policy as the text of a form's fields.

use std::time::Duration;

use grapevine_control::wire::policy::{Policy, PolicyError};

use crate::releases::stage_list;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyText {
    pub stages: String,
    pub max_parallel: String,
    pub max_failures: String,
    /// A duration, or a number of seconds.
    pub soak: String,
    pub one_zone_at_a_time: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    #[error("the soak must be a duration such as 30s or 2m")]
    Soak,
    #[error(transparent)]
    Policy(#[from] PolicyError),
}

impl PolicyText {
    pub fn of(policy: &Policy) -> Self {
        Self {
            stages: stage_list(policy),
            max_parallel: policy.parallel_limit().to_string(),
            max_failures: policy.failure_limit().to_string(),
            soak: humantime::format_duration(Duration::from_millis(policy.soak_ms)).to_string(),
            one_zone_at_a_time: policy.one_zone_at_a_time,
        }
    }

    pub fn parse(&self) -> Result<Policy, FormError> {
        let text = self.soak.trim().to_lowercase();
        let soak = match text.trim_end_matches('s').trim_end().parse() {
            Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
            Err(_has_unit) => humantime::parse_duration(&text).ok(),
        };
        let soak = soak.ok_or(FormError::Soak)?;
        let policy = Policy {
            stages: self.stages.split(',').map(str::parse).collect::<Result<_, _>>()?,
            soak_ms: u64::try_from(soak.as_millis()).unwrap_or(u64::MAX),
            one_zone_at_a_time: self.one_zone_at_a_time,
            ..Policy::default()
        };
        Ok(policy.with_limits(self.max_parallel.parse()?, self.max_failures.parse()?).validated()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_round_trip_and_reject_nonsense() {
        let text = PolicyText {
            stages: "1, 25 %,PAUSE".to_owned(),
            soak: "1.5 s".to_owned(),
            one_zone_at_a_time: true,
            ..PolicyText::of(&Policy::default())
        };
        let policy = text.parse().unwrap();
        assert_eq!((stage_list(&policy).as_str(), policy.soak_ms), ("1, 25%, pause, 100%", 1500));
        assert!(policy.one_zone_at_a_time);
        assert_eq!(PolicyText::of(&policy).parse(), Ok(policy));
        for soak in ["2m", "120", "1 min 60s"] {
            assert_eq!(PolicyText { soak: soak.to_owned(), ..text.clone() }.parse().unwrap().soak_ms, 120_000);
        }
        for soak in ["", "-1", "2 moons", "NaN"] {
            assert_eq!(PolicyText { soak: soak.to_owned(), ..text.clone() }.parse(), Err(FormError::Soak));
        }
        assert_eq!(
            PolicyText { max_parallel: "1.5".to_owned(), ..text }.parse(),
            Err(PolicyError::Limit("1.5".to_owned()).into())
        );
    }
}
