//! A service's `policy`.

use grapevine_base::flag_values::duration;
use grapevine_control::wire::policy::{Limit, Policy, Stage};
use shared::gossip::runtime::millis;
use toml::Value;

use super::keys::Keys;
use super::values::{boolean, items, text_of};

const EXPECTED: &str = r#"expected true, false, or a table such as { max-parallel = 2, soak = "30s" }"#;

/// Changes `default` by the keys that `grapevine policy` has as flags.
pub(super) fn parse(value: &Value, default: Policy) -> Result<Option<Policy>, String> {
    let Some(table) = value.as_table() else {
        return boolean(value).map(|is_staged| is_staged.then_some(default)).map_err(|_other| EXPECTED.to_owned());
    };
    let mut keys = Keys::new(table.clone());
    let limit = |value: &Value| text_of(value)?.parse::<Limit>().map_err(|error| error.to_string());

    let stages = keys.take("stages", stages)?;
    let parallel = keys.take("max-parallel", limit)?.unwrap_or(default.parallel_limit());
    let failures = keys.take("max-failures", limit)?.unwrap_or(default.failure_limit());
    let mut policy = default.with_limits(parallel, failures);
    policy.stages = stages.unwrap_or(policy.stages);
    policy.soak_ms = keys.take("soak", |value| duration(&text_of(value)?))?.map_or(policy.soak_ms, millis);
    policy.one_zone_at_a_time = keys.take("one-zone-at-a-time", boolean)?.unwrap_or(false);
    keys.finish()?;

    policy.validated().map(Some).map_err(|error| error.to_string())
}

fn stages(value: &Value) -> Result<Vec<Stage>, String> {
    let texts: Vec<_> = items(value).iter().map(text_of).collect::<Result<_, _>>()?;
    texts.join(",").split(',').map(|text| text.parse::<Stage>().map_err(|error| error.to_string())).collect()
}
