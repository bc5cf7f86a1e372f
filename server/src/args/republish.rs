//! The flags of `grapevine republish`.

use clap::Args;
use grapevine_base::flag_values::period;
use grapevine_client::endpoint::Endpoint;
use jiff::Timestamp;

use crate::args::{ClientFlags, DEFAULT_URL};

/// Arguments of `grapevine republish`.
#[derive(Debug, Clone, Args)]
pub struct Republish {
    /// Server URL.
    #[arg(default_value = DEFAULT_URL, env = "GRAPEVINE_URL", hide_env_values = true)]
    pub url: Endpoint,
    /// Only republish versions stored since this time: a timestamp (2026-11-28T06:00:00Z) or an age (90s, 30m, 12h,
    /// 7d). Defaults to all files.
    #[arg(long, value_name = "TIME", value_parser = since, env = "GRAPEVINE_SINCE")]
    pub since: Option<Timestamp>,
    #[command(flatten)]
    pub calling: ClientFlags,
}

fn since(text: &str) -> Result<Timestamp, String> {
    if let Ok(time) = text.trim().parse() {
        return Ok(time);
    }
    let message = "expected an RFC 3339 timestamp or an age such as 90s, 30m, 12h or 7d";
    let ago = period(text).map_err(|_neither| message.to_owned())?;
    Timestamp::now().checked_sub(ago).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_accepts_timestamp_or_age() {
        assert_eq!(since("2026-11-28T06:00:00Z").unwrap().as_millisecond(), 1_795_845_600_000);
        let now = Timestamp::now().as_second();
        for (ago, seconds) in [("90s", 90), ("30m", 1800), ("12h", 43_200), ("7d", 604_800)] {
            let difference = (now - seconds - since(ago).unwrap().as_second()).abs();
            assert!(difference <= 60, "{ago}: {difference}");
        }
        for invalid in ["yesterday", "", "7", "2026-13-01T00:00:00Z"] {
            assert!(since(invalid).is_err(), "{invalid}");
        }
    }
}
