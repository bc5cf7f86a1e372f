//! A `health` or `ready` that is a URL, or a table with one.

use std::collections::BTreeMap;

use axum::http::{HeaderName, HeaderValue};
use grapevine_deploy::deploy::target::{HealthCheck, UrlOptions};
use toml::Value;
use url::Url;

use super::{boolean, field, items, refuse_rest, string, text_of};

const EXPECTED: &str = "expected one http:// or https:// URL, or a command";

pub(super) fn parse(value: &Value) -> Result<HealthCheck, String> {
    let Some(mut table) = value.as_table().cloned() else {
        return Ok(HealthCheck::Url(url(value)?, UrlOptions::default()));
    };

    let url = field(&mut table, "url", url)?;
    let options = UrlOptions {
        headers: field(&mut table, "headers", headers)?.unwrap_or_default(),
        skips_verification: field(&mut table, "verify", boolean)? == Some(false),
    };
    refuse_rest(&table, "url, headers and verify")?;
    Ok(HealthCheck::Url(url.ok_or("the table needs a url")?, options))
}

fn url(value: &Value) -> Result<String, String> {
    let [only] = items(value) else { return Err(EXPECTED.to_owned()) };
    if !string(only)?.contains("://") {
        return Err("the URL must start with http:// or https://".to_owned());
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
        let text = text_of(value).ok().filter(|text| HeaderValue::from_str(text).is_ok());
        let text = text.ok_or_else(|| format!("{name}: expected one line of text in quotes"))?;
        if headers.insert(name.to_string(), text).is_some() {
            return Err(format!("{name} is given twice"));
        }
    }
    Ok(headers)
}
