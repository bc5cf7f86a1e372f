//! Serves the manual's troubleshooting page, so that a condition's link works offline and matches this release.

use std::sync::LazyLock;

use axum::Router;
use axum::response::Html;
use axum::routing::get;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd, html};
use shared::wire::condition::TROUBLESHOOTING_PATH;

use crate::headers::csp;

const MARKDOWN: &str = include_str!("../../../../../docs/operate/troubleshooting.md");
const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Troubleshooting Grapevine</title>
<style>
:root { color-scheme: light dark; font: 16px/1.5 system-ui, sans-serif }
body { max-width: 50rem; margin: 2rem auto; padding: 0 1rem; overflow-wrap: break-word }
table { border-collapse: collapse }
td, th { border: 1px solid GrayText; padding: .3rem .6rem; text-align: left; vertical-align: top }
pre { overflow-x: auto }
:target { background: Mark; color: MarkText }
</style>
"#;

static PAGE: LazyLock<String> = LazyLock::new(|| render(MARKDOWN));

pub(crate) fn page<S: Clone + Send + Sync + 'static>() -> Router<S> {
    csp::apply(csp::self_contained(HEAD), Router::new().route(TROUBLESHOOTING_PATH, get(async || Html(PAGE.as_str()))))
}

/// Gives each heading an anchor, and replaces links to the manual's other pages with their file names.
fn render(markdown: &str) -> String {
    let (mut events, mut other_page) = (Parser::new_ext(markdown, Options::ENABLE_TABLES).peekable(), None);
    let converted = std::iter::from_fn(|| {
        let mut event = events.next()?;
        match (&mut event, events.peek()) {
            (Event::Start(Tag::Heading { id, .. }), Some(Event::Text(title) | Event::Code(title))) => {
                *id = Some(title.to_lowercase().replace(' ', "-").into());
            }
            (Event::Start(Tag::Link { dest_url, .. }), _) if !dest_url.starts_with('#') => {
                other_page = Some(format!(" (see {dest_url} in the manual)"));
                event = Event::Text("".into());
            }
            (Event::End(TagEnd::Link), _) => event = other_page.take().map_or(event, |note| Event::Text(note.into())),
            _ => {}
        }
        Some(event)
    });
    let mut page = HEAD.to_owned();
    html::push_html(&mut page, converted);
    page
}

#[cfg(test)]
mod tests {
    use grapevine_control::wire::condition_code::ConditionCode;

    use super::*;

    #[test]
    fn every_condition_has_an_anchor_and_its_severity() {
        for (code, severity) in ConditionCode::all().map(|condition| (condition.code(), condition.severity().code())) {
            let start =
                format!("<h3 id=\"{code}\"><code>{code}</code></h3>\n<ul>\n<li><strong>Severity:</strong> {severity}<");
            assert!(
                PAGE.contains(&start),
                "operate/troubleshooting.md needs a section for {code} with severity {severity}"
            );
        }
    }

    #[test]
    fn links_to_other_pages_become_text() {
        let page = render("[here](#a) and [there](operate/backup.md#b)");
        assert!(
            page.ends_with("<p><a href=\"#a\">here</a> and there (see operate/backup.md#b in the manual)</p>\n"),
            "{page}"
        );
    }
}
