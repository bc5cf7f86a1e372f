//! A `health` or `ready` that is a URL, or a table with one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::http::{HeaderName, HeaderValue};
use grapevine_deploy::deploy::service::{HealthCheck, UrlOptions};
use toml::Value;
use url::Url;

use super::keys::Keys;
use super::values::{boolean, items, string, text_of};

const EXPECTED: &str = "expected one http:// or https:// URL, or a command";

/// Returns whether `text` is meant as a URL instead of a program, even if it lacks its scheme, as `localhost:8080/up` does.
pub(super) fn is_meant(text: &str) -> bool {
    let authority = text.split('/').next().unwrap_or_default();
    let has_port = authority.rsplit(':').next().is_some_and(|port| port.parse::<u16>().is_ok());
    let is_host = authority == "localhost" || authority.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    // A directory may have a number as its name.
    let is_address = is_host || (has_port && (authority.contains(':') || authority == text));
    !text.contains(' ') && (text.contains("://") || is_address)
}

pub(super) fn parse(value: &Value) -> Result<HealthCheck, String> {
    let Some(mut keys) = value.as_table().cloned().map(Keys::new) else {
        return Ok(HealthCheck::Url(url(value)?, UrlOptions::default()));
    };

    let url = keys.take("url", url)?;
    let options = UrlOptions {
        headers: keys.take("headers", headers)?.unwrap_or_default(),
        skips_verification: keys.take("verify", boolean)? == Some(false),
    };
    keys.finish()?;
    Ok(HealthCheck::Url(url.ok_or("the table needs a url")?, options))
}

fn url(value: &Value) -> Result<String, String> {
    let [only] = items(value) else { return Err(EXPECTED.to_owned()) };
    if !text_of(only)?.contains("://") {
        return Err(r#"write a whole URL, such as "http://127.0.0.1:8080/healthz""#.to_owned());
    }
    let url = Url::parse(string(only)?).map_err(|error| format!("invalid URL: {error}"))?;
    if ["http", "https"].contains(&url.scheme()) { Ok(url.into()) } else { Err(EXPECTED.to_owned()) }
}

/// No error repeats a value, or a name that may contain one.
fn headers(value: &Value) -> Result<BTreeMap<String, String>, String> {
    let mut headers = BTreeMap::new();
    for (name, value) in value.as_table().ok_or(r#"expected a table such as { Host = "shop.example" }"#)? {
        let name = HeaderName::try_from(name.trim())
            .map_err(|_invalid| "a header name has a character that HTTP does not allow")?;
        if value.as_str().is_some_and(|text| !text.trim().is_ascii()) {
            return Err(format!(
                "{name}: use only ASCII; write a host name in Punycode, as in xn--bcher-kva.example, and encode other text"
            ));
        }
        let text = text_of(value).ok().filter(|text| HeaderValue::from_str(text).is_ok());
        let text = text.ok_or_else(|| format!("{name}: expected one line of text in quotes"))?;
        if headers.insert(name.to_string(), text).is_some() {
            return Err(format!("{name} is given twice"));
        }
    }
    Ok(headers)
}
