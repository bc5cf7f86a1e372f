//! The manual's pages and pictures, and the addresses at which they are served.

use url::Url;

static FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/manual.rs"));

#[derive(Debug)]
pub(super) struct File {
    /// The path in the repository.
    pub(super) source: &'static str,
    pub(super) bytes: &'static [u8],
}

impl File {
    pub(super) fn pages() -> impl Iterator<Item = &'static Self> {
        FILES.iter().filter(|file| file.markdown().is_some())
    }

    pub(super) fn at(address: &str) -> Option<&'static Self> {
        FILES.iter().find(|file| file.address() == address)
    }

    /// Returns the path below `/manual/`.
    pub(super) fn address(&self) -> &'static str {
        match self.source {
            "docs/README.md" => "",
            "CHANGELOG.md" => "changelog",
            source => source.trim_start_matches("docs/").trim_end_matches(".md"),
        }
    }

    /// Returns `None` for a picture.
    pub(super) fn markdown(&self) -> Option<&'static str> {
        self.source.strip_suffix(".md").and_then(|_| str::from_utf8(self.bytes).ok())
    }

    /// Returns the file of the manual that a link in this one leads to.
    pub(super) fn follow(&self, link: &str) -> Option<&'static Self> {
        let target = Url::parse("file:///").and_then(|root| root.join(self.source)?.join(link)).ok()?;
        if target.scheme() != "file" {
            return None;
        }
        let source = target.path().strip_prefix('/')?;
        FILES.iter().find(|file| file.source == source)
    }
}
