//! Converts a page's Markdown to HTML, and divides it into sections.

use std::collections::{BTreeMap, BTreeSet};

use pulldown_cmark::{CowStr, Event, HeadingLevel, Options, Parser, Tag, TagEnd, html};

use super::files::File;

/// A heading, and the plain text up to the next one.
#[derive(Debug)]
pub(super) struct Section {
    pub(super) level: HeadingLevel,
    pub(super) heading: String,
    pub(super) anchor: String,
    pub(super) text: String,
}

pub(super) fn events(page: &File) -> Parser<'static> {
    Parser::new_ext(page.markdown().unwrap_or_default(), Options::ENABLE_TABLES)
}

/// The first section has the page's title.
pub(super) fn sections(page: &File) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    let mut anchors = BTreeSet::new();
    let mut is_in_heading = false;

    for event in events(page) {
        if let Event::Start(Tag::Heading { level, .. }) = event {
            sections.push(Section { level, heading: String::new(), anchor: String::new(), text: String::new() });
            is_in_heading = true;
        }
        let Some(section) = sections.last_mut() else { continue };
        match event {
            Event::Text(text) | Event::Code(text) if is_in_heading => section.heading.push_str(&text),
            Event::Text(text) | Event::Code(text) => section.text.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                section.anchor = anchor(&section.heading, &mut anchors);
                is_in_heading = false;
            }
            Event::End(TagEnd::TableCell) => section.text.push_str(" · "),
            Event::SoftBreak | Event::InlineHtml(_) | Event::End(TagEnd::Paragraph | TagEnd::Item) => {
                section.text.push(' ');
            }
            _ => {}
        }
    }
    sections
}

/// Returns the text that follows the link in each of the index's items, by the address of the linked page.
pub(super) fn summaries(index: &File) -> BTreeMap<&'static str, String> {
    let mut summaries = BTreeMap::<_, String>::new();
    let mut events = events(index);
    while events.any(|event| event == Event::Start(Tag::Item)) {
        let Some(Event::Start(Tag::Link { dest_url, .. })) = events.next() else { continue };
        let Some(page) = index.follow(&dest_url) else { continue };
        let item = events.by_ref().take_while(|event| *event != Event::End(TagEnd::Item));
        for event in item.skip_while(|event| *event != Event::End(TagEnd::Link)) {
            if let Event::Text(text) | Event::Code(text) = event {
                summaries.entry(page.address()).or_default().push_str(&text);
            }
        }
    }
    summaries
}

/// Follows GitHub's rule, so that one link works in both places.
fn anchor(heading: &str, taken: &mut BTreeSet<String>) -> String {
    let mut slug = heading.to_lowercase().replace(' ', "-");
    slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');

    let mut anchor = slug.clone();
    let mut repeats = 0;
    while !taken.insert(anchor.clone()) {
        repeats += 1;
        anchor = format!("{slug}-{repeats}");
    }
    anchor
}

/// Returns the path of a link that the manual writes for a server with the default address.
fn path_on_server(link: &str) -> Option<&str> {
    link.strip_prefix("http://127.0.0.1:8000/").or_else(|| link.strip_prefix("http://localhost:8000/"))
}

/// `root` is the relative URL of the manual's index.
pub(super) fn to_html(page: &File, sections: &[Section], root: &str, has_dashboard: bool) -> String {
    let mut anchors = sections.iter().map(|section| CowStr::from(section.anchor.as_str()));
    let converted = events(page).map(|mut event: Event<'_>| {
        match &mut event {
            Event::Start(Tag::Heading { id, .. }) => *id = anchors.next(),
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) if !dest_url.starts_with('#') => {
                if let Some(target) = page.follow(dest_url) {
                    let fragment = dest_url.find('#').and_then(|start| dest_url.get(start..)).unwrap_or_default();
                    *dest_url = format!("{root}{}{fragment}", target.address()).into();
                } else if let Some(path) = path_on_server(dest_url).filter(|_| has_dashboard) {
                    *dest_url = format!("{root}../{path}").into();
                }
            }
            _ => {}
        }
        event
    });
    let mut body = String::new();
    html::push_html(&mut body, converted);

    // Wide tables and code scroll sideways, which must work with a keyboard too.
    body.replace("<table>", "<div class=\"wide\" tabindex=\"0\"><table>")
        .replace("</table>", "</table></div>")
        .replace("<pre>", "<div class=\"code\"><pre tabindex=\"0\">")
        .replace("</pre>", "</pre></div>")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(markdown: &'static str) -> File {
        File { source: "docs/guides/example.md", bytes: markdown.as_bytes() }
    }

    #[test]
    fn sections_have_the_anchors_of_a_git_host_and_plain_text() {
        let sections = sections(&page("# Use `a_b`, *now*\n\nOne\n[two](x).\n\n## 1. Step\n\n## 1. Step\n"));
        let anchors: Vec<_> = sections.iter().map(|section| section.anchor.as_str()).collect();
        assert_eq!(anchors, ["use-a_b-now", "1-step", "1-step-1"]);
        assert_eq!(sections[0].text, "One two. ");
    }

    #[test]
    fn only_links_to_other_files_of_the_manual_change() {
        let page =
            page("[a](../operate/backup.md#b) [c](#d) [e](../../CHANGELOG.md) [f](https://example.org/CHANGELOG.md)");
        let html = to_html(&page, &[], "../", true);
        let links: Vec<_> = html.split('"').skip(1).step_by(2).collect();
        assert_eq!(links, ["../operate/backup#b", "#d", "../changelog", "https://example.org/CHANGELOG.md"]);
    }
}
