//! Extracts tokens, invitations and keys from pasted text, and removes them from messages.

use std::sync::LazyLock;

use regex_lite::Regex;

use crate::text::{is_separator, unescape_line_breaks};

/// Prefixes let people and secret scanners recognise a secret. A digit is the format version.
pub const TOKEN_PREFIX: &str = "gvt_";
pub const INVITATION_PREFIX: &str = "gv1.";
pub const RECOVERY_KEY_PREFIX: &str = "gvk1.";

/// Patterns of secrets. The text before and after a secret is captured in groups 1 and 2.
#[expect(clippy::expect_used, reason = "the patterns are constant and tested")]
static SECRETS: LazyLock<[Regex; 6]> = LazyLock::new(|| {
    let prefixes = [TOKEN_PREFIX, INVITATION_PREFIX, RECOVERY_KEY_PREFIX].map(regex_lite::escape).join("|");
    [
        r"(?s)(BEGIN[A-Z\s]*PRIVATE\s*KEY-+).*?(-----END|'|$)",
        // PEM that was encoded in Base64 again, as in a Kubernetes secret.
        r"(LS0tLS1CRUdJTi)[\w\s+/=]+",
        // A closing quote marks the end of a wrapped secret. Otherwise, only line breaks and long words continue it.
        &format!(r#"({prefixes})[\w-]{{12}}[\w\s\\-]*(['"])"#),
        &format!(r"({prefixes})[\w\\-]{{12,}}(?:\s*\n\s*[\w-]+|\s+[\w-]{{16,}})*"),
        r"(\w://[^\s:/]*:)\S+(@)",
        r"('\w+://[^\s:/]*:)[^']+(@)",
    ]
    .map(|pattern| Regex::new(pattern).expect("invalid pattern"))
});

/// Returns the text after `prefix`, which must start a word, without quotes or wrapping. Earlier words, such as
/// `Bearer` or `grapevine cluster join`, are ignored.
pub fn extract(text: &str, prefix: &str) -> Option<String> {
    let text = unescape_line_breaks(text);
    let (before, after) = text.split_once(prefix)?;
    let starts_word = before.chars().next_back().is_none_or(|last| is_separator(last) || last == '=');
    starts_word.then(|| after.replace(is_separator, ""))
}

/// Replaces private keys, tokens, invitations, recovery keys and URL passwords in `message` with an ellipsis.
pub fn redact(message: &str) -> String {
    SECRETS.iter().fold(message.to_owned(), |message, secret| secret.replace_all(&message, "${1}…${2}").into_owned())
}

/// Like [`redact`], but also hides the remainder of a wrapped secret that the shell split into several `args`.
pub fn redact_with_args(message: &str, args: &[String]) -> String {
    let rest = args.iter().skip_while(|arg| redact(arg) == **arg).skip(1).take_while(|arg| !arg.starts_with("--"));
    rest.fold(redact(message), |message, arg| message.replace(&format!("'{arg}'"), "'…'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_extracted_from_pasted_text() {
        for text in [
            "gv1.ab-_cd",
            "\u{feff}\"gv1.ab-_cd\"\r\n",
            "“gv1.ab-\u{200b}_cd”",
            "> gv1.ab\r\n> -_cd",
            "grapevine cluster join 'gv1.ab-\\\n  _cd'",
            "INVITATION=gv1.ab-_cd\\r\\n",
        ] {
            assert_eq!(extract(text, INVITATION_PREFIX).as_deref(), Some("ab-_cd"), "{text}");
        }
        assert_eq!(extract("foreign.gvt_token", TOKEN_PREFIX), None);
    }

    #[test]
    fn redaction_keeps_the_rest_of_the_message() {
        for (message, expected) in [
            ("user gvt_0123456789ab_secret does not exist", "user gvt_… does not exist"),
            ("value 'gv1.0123456789ab cd' for '--port'", "value 'gv1.…' for '--port'"),
            ("read gvk1.0123456789ab\r\ncd: not found", "read gvk1.…: not found"),
            ("amqp://me:p@s/s@host is down", "amqp://me:…@host is down"),
            ("value 'amqp://me:a b@host'", "value 'amqp://me:…@host'"),
            ("'-----BEGIN EC PRIVATE KEY-----\nAA\nBB' found", "'-----BEGIN EC PRIVATE KEY-----…' found"),
        ] {
            assert_eq!(redact(message), expected);
        }
        for harmless in ["must start with gv1. (from X)", "http://h:80/a", "amqp[s]://USER:PASSWORD@HOST", "gv1.conf"] {
            assert_eq!(redact(harmless), harmless);
        }
    }
}
