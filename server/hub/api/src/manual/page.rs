//! Builds the manual's HTML pages: the frame with its sidebar, around a page, the results of a search or an error.

use std::fmt::Write as _;

use html_escape::encode_double_quoted_attribute as escape;
use pulldown_cmark::{Event, HeadingLevel, Tag, TagEnd};

use super::files::File;
use super::markdown::{self, Section};
use super::search::{self, Entry, MAX_QUERY_CHARS};

/// Has placeholders such as `%%title%%`.
pub(super) const TEMPLATE: &str = include_str!("page.html");

/// What surrounds a page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Frame<'a> {
    /// The relative URL of the index.
    pub(super) root: &'a str,
    pub(super) has_dashboard: bool,
}

impl Frame<'_> {
    pub(super) fn page(self, page: &File) -> String {
        let sections = markdown::sections(page);
        let title = sections.first().map_or_default(|first| first.heading.as_str());
        let body = markdown::to_html(page, &sections, self.root, self.has_dashboard);
        self.fill(title, "", &body, &self.sidebar(page.address(), &sections))
    }

    pub(super) fn results(self, query: &str) -> String {
        let query: String = query.trim().chars().take(MAX_QUERY_CHARS).collect();
        let body = if query.is_empty() {
            "<p>Enter a task, a key or the words of an error.</p>".to_owned()
        } else {
            self.hits(&query).unwrap_or_else(|| format!("<p>No section mentions “{}”.</p>", escape(&query)))
        };
        self.fill("Search", &query, &format!("<h1>Search</h1>{body}"), &self.sidebar("search", &[]))
    }

    /// Answers an unknown address with a search for the words of its last segment.
    pub(super) fn not_found(self, address: &str) -> String {
        let name = address.rsplit('/').next().unwrap_or_default();
        let query: String = name.replace(['-', '_'], " ").chars().take(MAX_QUERY_CHARS).collect();
        let hits = self.hits(&query).map_or_default(|hits| format!("<h2>Related sections</h2>{hits}"));
        let body = format!(
            "<h1>Page not found</h1><p>The manual has no such page. Search it, or open its <a href=\"{}\">index</a>.</p>{hits}",
            self.root
        );
        self.fill("Page not found", &query, &body, &self.sidebar(address, &[]))
    }

    fn hits(self, query: &str) -> Option<String> {
        let hits: String = search::search(query).into_iter().map(|entry| self.hit(entry, query)).collect();
        (!hits.is_empty()).then(|| format!("<ol class=\"hits\">{hits}</ol>"))
    }

    fn hit(self, entry: &Entry, query: &str) -> String {
        let Entry { address, title, section, .. } = entry;
        let mut url = format!("{}{address}", self.root);
        let mut label = title.clone();
        if section.level != HeadingLevel::H1 {
            url = format!("{url}#{}", section.anchor);
            label = format!("{label} › {}", section.heading);
        }

        let marked =
            |(word, matches)| if matches { format!("<mark>{}</mark>", escape(word)) } else { escape(word).into() };
        let excerpt: Vec<String> = entry.excerpt(query).into_iter().map(marked).collect();
        format!(
            "<li><a href=\"{url}\">{}</a> <small>{address}</small><p>{}</p></li>\n",
            escape(&label),
            excerpt.join(" ")
        )
    }

    /// Repeats the index: each `##` heading, and the link that begins each item. The `current` page also lists its sections.
    fn sidebar(self, current: &str, sections: &[Section]) -> String {
        let Some(index) = File::at("") else { return String::new() };
        let events: Vec<_> = markdown::events(index).collect();

        let mut html = String::new();
        for window in events.windows(3) {
            let _infallible = match window {
                [Event::Start(Tag::Heading { level: HeadingLevel::H2, .. }), Event::Text(group), _] => {
                    write!(html, "<h2>{}</h2><ul>", escape(group))
                }
                [Event::Start(Tag::Item), Event::Start(Tag::Link { dest_url, .. }), Event::Text(title)] => {
                    let address = index.follow(dest_url).map_or_default(File::address);
                    let mark = if address == current { " aria-current=\"page\"" } else { "" };
                    let outline = if address == current { outline(sections) } else { String::new() };
                    writeln!(html, "<li><a href=\"{}{address}\"{mark}>{}</a>{outline}</li>", self.root, escape(title))
                }
                [_, _, Event::End(TagEnd::List(_))] => write!(html, "</ul>"),
                _ => Ok(()),
            };
        }
        html
    }

    /// Fills the template in one pass, so that text which looks like a placeholder stays text.
    fn fill(self, title: &str, query: &str, body: &str, sidebar: &str) -> String {
        let title = escape(title);
        let query = escape(query);
        let dashboard =
            if self.has_dashboard { format!("<a href=\"{}../ui/\">Dashboard</a>", self.root) } else { String::new() };

        let value = |piece| match piece {
            "root" => self.root,
            "title" => &title,
            "query" => &query,
            "dashboard" => &dashboard,
            "body" => body,
            "sidebar" => sidebar,
            text => text,
        };
        TEMPLATE.split("%%").map(value).collect()
    }
}

fn outline(sections: &[Section]) -> String {
    let mut items = String::new();
    for Section { anchor, heading, .. } in sections.iter().filter(|section| section.level == HeadingLevel::H2) {
        let _infallible = write!(items, "<li><a href=\"#{anchor}\">{}</a></li>", escape(heading));
    }
    if items.is_empty() { items } else { format!("<ul>{items}</ul>") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use grapevine_control::wire::condition_code::ConditionCode;
    use url::Url;

    use super::*;

    const INDEX: &str = "http://host/prefix/manual/";

    fn render(address: &str) -> String {
        let root = format!("./{}", "../".repeat(address.matches('/').count()));
        Frame { root: &root, has_dashboard: false }.page(File::at(address).unwrap())
    }

    fn values<'a>(html: &'a str, attribute: &'a str) -> impl Iterator<Item = &'a str> {
        html.split(attribute).skip(1).map(|rest| rest.split('"').next().unwrap())
    }

    #[test]
    fn every_link_picture_and_anchor_resolves_behind_a_prefix() {
        let pages: BTreeMap<_, _> = File::pages().map(|page| (page.address(), render(page.address()))).collect();
        let mut broken = Vec::new();
        for (address, html) in &pages {
            let own = Url::parse(INDEX).unwrap().join(address).unwrap();
            for link in values(html, " href=\"").chain(values(html, " src=\"")).filter(|link| !link.contains("://")) {
                let url = own.join(link).unwrap();
                let target = url.path().strip_prefix("/prefix/manual/").and_then(File::at);
                let has_anchor = |target: &File| {
                    url.fragment().is_none_or(|anchor| pages[target.address()].contains(&format!(" id=\"{anchor}\"")))
                };
                if !target.is_some_and(has_anchor) {
                    broken.push(format!("{address}: {link}"));
                }
            }
        }
        assert!(pages.len() > 50, "{:?}", pages.keys());
        assert_eq!(broken, [""; 0]);
    }

    #[test]
    fn every_page_is_in_the_sidebar_once_and_repeats_no_id() {
        for page in File::pages().filter(|page| !page.address().is_empty()) {
            let html = render(page.address());
            assert_eq!(html.matches(" aria-current=\"page\"").count(), 1, "list {} in docs/README.md", page.source);
            let mut ids: Vec<_> = values(&html, " id=\"").collect();
            ids.sort_unstable();
            assert_eq!(ids.windows(2).find(|pair| pair[0] == pair[1]), None, "{}", page.source);
        }
    }

    #[test]
    fn every_condition_has_an_anchor_and_its_severity() {
        let page = render("operate/troubleshooting");
        for (code, severity) in ConditionCode::all().map(|condition| (condition.code(), condition.severity().code())) {
            let start =
                format!("<h3 id=\"{code}\"><code>{code}</code></h3>\n<ul>\n<li><strong>Severity:</strong> {severity}<");
            assert!(page.contains(&start), "troubleshooting.md needs a section for {code} with severity {severity}");
        }
    }

    #[test]
    fn troubleshooting_keeps_the_anchors_that_releases_have_served() {
        let page = render("operate/troubleshooting");
        let released = "troubleshooting common-symptoms aborted-or-stuck-rollouts units,-checks-and-drains startup-failures \
            storage-conditions broker-conditions fleet-conditions peer-and-host-conditions cluster-conditions";
        for anchor in released.split(' ') {
            assert!(page.contains(&format!(" id=\"{anchor}\"")), "{anchor}");
        }
    }

    #[test]
    fn unknown_address_stays_text_and_suggests_sections() {
        let frame = Frame { root: "./../", has_dashboard: true };
        let html = frame.not_found("howto/roll_back");
        assert!(html.contains("value=\"roll back\""), "{html}");
        assert!(html.contains("<ol class=\"hits\"><li><a href=\"./../guides/roll-back"), "{html}");
        assert!(!frame.not_found("howto/xyzzy").contains("Related sections"));
        assert_eq!(frame.not_found("howto/\"><script>").matches("<script>").count(), 1);
    }

    #[test]
    fn query_stays_text() {
        for query in ["\"><script>%%body%%", "rollback \"><script>%%body%%"] {
            let html = Frame { root: "./", has_dashboard: true }.results(query);
            assert_eq!(html.matches("<script>").count(), 1);
            assert!(html.contains("&quot;&gt;&lt;script&gt;%%body%%\""), "{html}");
        }
    }
}
