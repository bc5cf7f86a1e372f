//! Finds the cause of a unit's failure in its journal.

use std::time::Duration;

use anstream::adapter::strip_str;
use grapevine_base::secret::redact;
use grapevine_control::wire::systemd::Unit;
use serde_json::Value;
use shared::format::{printable, truncated};
use tokio::time::sleep;
use tracing::warn;

use crate::deploy::service::{HealthCheck, Service};
use crate::deploy::systemd::systemctl::output;

const TAIL_BYTES: usize = 4096;
/// These two leave room for the rest of a status message.
const MAX_HEADLINE_BYTES: usize = 300;
const EXCERPT_BYTES: usize = 1300;
/// A stack trace may come before the error or after it.
const LINES_AFTER_ERROR: usize = 3;
/// A shorter header value, such as `https`, would match unrelated text.
const MIN_SECRET_BYTES: usize = 6;
/// Time for the journal to store the last output.
const LAG: Duration = Duration::from_millis(150);
/// The `MESSAGE_ID` with which systemd logs that an invocation has ended successfully.
const UNIT_SUCCESS: &str = "7ad2d189f7e94e70a38c781354912448";

/// Returns the newest messages that match, oldest first.
async fn read(filters: impl IntoIterator<Item = String>) -> Option<Vec<String>> {
    // Before systemd 254, `--since` makes `--lines` take the oldest lines, unless they are reversed.
    let options =
        ["--no-pager", "--quiet", "--all", "--output=json", "--output-fields=MESSAGE", "--reverse", "--lines=200"];
    let args: Vec<_> = options.map(str::to_owned).into_iter().chain(filters).collect();

    sleep(LAG).await;
    Some(output("journalctl", &args).await.ok()?.lines().rev().filter_map(message).collect())
}

/// A message with control characters, such as colours, is a list of bytes.
fn message(entry: &str) -> Option<String> {
    match serde_json::from_str::<Value>(entry).ok()?.get_mut("MESSAGE")?.take() {
        Value::String(text) => Some(text),
        bytes => Some(String::from_utf8_lossy(&serde_json::from_value::<Vec<u8>>(bytes).ok()?).into_owned()),
    }
}

/// Returns whether an invocation has ended successfully. systemd forgets that when it starts the next one.
pub(super) async fn has_succeeded(invocation: &str) -> bool {
    let filters = [format!("INVOCATION_ID={invocation}"), format!("MESSAGE_ID={UNIT_SUCCESS}")];
    read(filters).await.is_some_and(|messages| !messages.is_empty())
}

/// Logs the end of the unit's output between two Unix times. Returns the line that is most likely to explain the failure,
/// followed by its context.
///
/// The journal cannot select it by its invocation: a line that it reads after the process has exited lacks that field.
pub(super) async fn cause(service: &Service, unit: &Unit, since_ms: u64, until_ms: Option<u64>) -> Option<String> {
    let time = |option, ms: u64| format!("--{option}=@{}.{:03}", ms / 1000, ms % 1000);
    let until = until_ms.map(|ms| time("until", ms));
    let messages = read([format!("--unit={unit}"), time("since", since_ms)].into_iter().chain(until)).await?;

    let mut text = redact(&strip_str(&messages.join("\n")).to_string());
    // The application may have logged a check's request.
    for check in service.health.iter().chain(&service.ready) {
        let HealthCheck::Url(_, options) = check else { continue };
        for value in options.headers.values().filter(|value| value.len() >= MIN_SECRET_BYTES) {
            text = text.replace(value, "…");
        }
    }

    let text = tail(&text, TAIL_BYTES);
    for line in text.lines() {
        warn!("[Deploy] {unit}: {}", printable(line));
    }
    summarise(text)
}

fn summarise(text: &str) -> Option<String> {
    let lines: Vec<_> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let mentions = |text: &str, words: &[&str]| words.iter().any(|word| text.to_lowercase().contains(word));
    let is_exception = |line: &&str| {
        let kind = line.split_once(": ").and_then(|(kind, _)| kind.split(" [").next()).unwrap_or_default();
        !kind.contains([' ', '"']) && mentions(kind, &["error", "exception", "panic"])
    };
    let last_with = |words| lines.iter().rposition(|line| !line.starts_with(' ') && mentions(line, words));

    // Later exceptions are usually consequences, such as gunicorn's "Worker failed to boot".
    let index = lines.iter().position(is_exception).or_else(|| last_with(&["error", "fatal", "panic", "emerg"]));
    let index = index.or_else(|| last_with(&["process exited"])).or(lines.len().checked_sub(1))?;

    let context = lines.get(..=index + LINES_AFTER_ERROR).unwrap_or(&lines).join("\n");
    Some(format!("{}\n{}", truncated(lines.get(index)?, MAX_HEADLINE_BYTES), tail(&context, EXCERPT_BYTES)))
}

/// Begins with a whole line, if one fits.
fn tail(text: &str, max_bytes: usize) -> &str {
    let (cut, rest) = text.split_at(text.ceil_char_boundary(text.len().saturating_sub(max_bytes)));
    if cut.is_empty() { rest } else { rest.trim_end().split_once('\n').map_or(rest, |(_, lines)| lines) }
}

#[cfg(test)]
mod tests {
    use shared::wire::status::MAX_TEXT_BYTES;

    use super::*;

    #[test]
    fn headline_is_the_applications_own_error() {
        let exit = "a.service: Main process exited, code=killed, status=9/KILL";
        for (before, expected, after) in [
            (
                "[7] [ERROR] Exception in worker process\n    import b",
                "ModuleNotFoundError: No module named 'b'",
                "gunicorn.errors.HaltServer: <HaltServer 'Worker failed to boot.' 3>",
            ),
            ("throw new Error('a: b')\n^", "Error [ERR_X]: bad", "    at x\nNode.js v22"),
            ("starting", "nginx: [emerg] unknown directive", exit),
            ("starting", exit, "a.service: Failed with result 'signal'."),
        ] {
            let summary = summarise(&[before, expected, after].join("\n")).unwrap();
            assert_eq!(summary.lines().next(), Some(expected));
        }
        assert_eq!(summarise(" \n"), None);
    }

    #[test]
    fn message_is_text_or_bytes() {
        assert_eq!(message(r#"{"MESSAGE":"a\nb"}"#).unwrap(), "a\nb");
        assert_eq!(message(r#"{"MESSAGE":[27,97]}"#).unwrap(), "\u{1b}a");
        assert_eq!(message(r#"{"MESSAGE":null}"#), None);
    }

    proptest::proptest! {
        #[test]
        fn summary_of_any_output_fits_in_a_status_message(text in "(\\PC{0,700}(\n|Error: )){0,5}") {
            assert!(summarise(&text).unwrap_or_default().len() < MAX_TEXT_BYTES);
        }
    }
}
