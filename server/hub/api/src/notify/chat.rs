//! The bodies for the chat services that refuse or drop an ordinary notification.

use grapevine_control::wire::notification::Notification;
use serde_json::{Value, json};
use shared::format::truncated;
use url::Url;

const MAX_DISCORD_BYTES: usize = 2000;
const TEAMS_DOMAINS: [&str; 10] = [
    "logic.azure.com",
    "api.powerplatform.com",
    "webhook.office.com",
    // The clouds of the US government.
    "logic.azure.us",
    "api.gov.powerplatform.microsoft.us",
    "api.high.powerplatform.microsoft.us",
    "api.appsplatform.us",
    "webhook.office365.us",
    // The cloud in China.
    "logic.azure.cn",
    "api.powerplatform.partner.microsoftonline.cn",
];

pub(super) fn body(url: &Url, message: &Notification) -> Value {
    let host = format!(".{}", url.host_str().unwrap_or_default());
    let is_at = |domain: &str| host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
    if (is_at("discord.com") || is_at("discordapp.com")) && !url.path().ends_with("/slack") {
        return json!({ "content": truncated(&message.text, MAX_DISCORD_BYTES), "allowed_mentions": { "parse": [] } });
    }
    // It refuses unknown fields.
    if is_at("chat.googleapis.com") {
        return json!({ "text": message.text });
    }
    let mut body = json!(message);
    // Teams accepts anything, and posts only cards. Other workflows at these hosts may read the usual fields.
    if let Some(fields) = body.as_object_mut()
        && TEAMS_DOMAINS.into_iter().any(is_at)
    {
        let text = json!({ "type": "TextBlock", "text": message.text.replace('`', ""), "wrap": true });
        let card = json!({ "type": "AdaptiveCard", "version": "1.2", "body": [text] });
        let attachment = json!({ "contentType": "application/vnd.microsoft.card.adaptive", "content": card });
        fields.extend([("type".to_owned(), json!("message")), ("attachments".to_owned(), json!([attachment]))]);
    }
    body
}

#[cfg(test)]
mod tests {
    use grapevine_control::notify::News;
    use grapevine_control::wire::notification::NotifyEvent;
    use shared::ids::Version;

    use super::*;

    #[test]
    fn each_service_gets_the_text_where_it_looks_for_it() {
        let news = News { event: NotifyEvent::Test, version: Version(0), machines: Vec::new(), reason: None };
        let message = news.describe(None, Vec::new(), Vec::new(), None, "http://host/ui/".to_owned(), String::new());
        let card = "/attachments/0/content/body/0/text";
        for (url, pointer, has_event) in [
            ("https://hooks.slack.com/services/a", "/text", true),
            ("https://notdiscord.com/api/webhooks/1/a", "/text", true),
            ("https://discord.com/api/webhooks/1/a/slack", "/text", true),
            ("https://canary.discord.com/api/webhooks/1/a?thread_id=2", "/content", false),
            ("https://chat.googleapis.com/v1/spaces/a/messages?key=b", "/text", false),
            ("https://prod-1.westus.logic.azure.com:443/workflows/a", card, true),
            ("https://a.b.environment.api.powerplatform.com/powerautomate/a", card, true),
            ("https://prod-1.usgovtexas.logic.azure.us:443/workflows/a", card, true),
            ("https://a.b.environment.api.gov.powerplatform.microsoft.us/powerautomate/a", card, true),
            ("https://a.b.environment.api.high.powerplatform.microsoft.us/powerautomate/a", card, true),
            ("https://a.b.environment.api.appsplatform.us/powerautomate/a", card, true),
            ("https://agency.webhook.office365.us/webhookb2/a", card, true),
            ("https://prod-1.chinaeast2.logic.azure.cn/workflows/a", card, true),
        ] {
            let body = body(&url.parse().unwrap(), &message);
            assert_eq!(body.pointer(pointer), Some(&json!(message.text)), "{url}");
            assert_eq!(body.get("event").is_some(), has_event, "{url}");
        }
    }
}
