//! The sample site of `serve --demo`, which the server and the dashboard publish.

use shared::wire::directory::{self, Entry, Kind};

pub const OWNER: &str = "demo";
pub const NAME: &str = "site";
/// The file that the health check requests.
pub const HEALTH_FILE: &str = "healthz";
/// What the sample's page calls itself.
pub const FIRST_RELEASE: &str = "the first release";

const PAGE: &str = include_str!("../../../demo/site/index.html");
const HEALTH: &str = include_str!("../../../demo/site/healthz");

/// Returns the directory archive of a release whose page calls itself `title`, which must not contain markup.
pub fn archive(title: &str, is_broken: bool) -> Vec<u8> {
    let page = PAGE.replace(FIRST_RELEASE, title);
    let root = Entry { path: Vec::new(), mode: 0o755, kind: Kind::Directory };
    let mut archive = [&directory::preamble()[..], &root.header()].concat();
    for (path, content) in (!is_broken).then_some((HEALTH_FILE, HEALTH)).into_iter().chain([("index.html", &*page)]) {
        let size_bytes = content.len() as u64;
        let entry = Entry { path: path.into(), mode: 0o644, kind: Kind::File { size_bytes } };
        archive.extend([&entry.header(), content.as_bytes(), directory::padding(size_bytes)].concat());
    }
    archive.extend(directory::TRAILER);
    archive
}
