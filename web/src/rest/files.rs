//! File lookups and streamed downloads.

use dashboard::api::RestError;
use shared::ids::UserId;
use shared::wire::rest::FileOut;

use crate::rest::request::ApiRequest;
pub(crate) use crate::rest::request::LARGEST_PAGE;
use crate::rest::{FilePage, file_path, first_page, get_json, list_files, save_url};
use crate::server_url;

/// Fetches the metadata of a file's latest version.
pub(crate) async fn metadata(user: &UserId, id: &str) -> Result<FileOut, RestError> {
    get_json(&format!("{}/meta", file_path(id)), user).await
}

/// Fetches pages, starting at `path`, until they hold `count` files or the list ends.
pub(crate) async fn list_at_least(user: &UserId, path: &str, count: usize) -> Result<FilePage, RestError> {
    let mut all = list_files(user, path).await?;
    while let Some(next) = all.next.as_ref().filter(|_| all.files.len() < count) {
        let page = list_files(user, next).await?;
        all.files.extend(page.files);
        all.next = page.next;
    }
    Ok(all)
}

/// Finds the newest file that `user` owns with exactly this name.
pub(crate) async fn find_owned(user: &UserId, name: &str) -> Result<Option<FileOut>, RestError> {
    // The server matches substrings, ignores case and includes shared files.
    let mut next = Some(first_page(LARGEST_PAGE, name, "newest"));
    while let Some(path) = next {
        let page = list_files(user, &path).await?;
        let found = page.files.into_iter().find(|file| file.filename == name && file.owner_id == user.as_str());
        if found.is_some() {
            return Ok(found);
        }
        next = page.next;
    }
    Ok(None)
}

/// Finds the file that a name of `user` refers to, which is the one that machines deploy.
pub(crate) async fn find_named(user: &UserId, name: &str) -> Result<Option<FileOut>, RestError> {
    Ok(list_files(user, &format!("/names?name={}", js_sys::encode_uri_component(name))).await?.files.pop())
}

/// Starts a download that the browser streams to disk.
pub(crate) async fn start_download(user: &UserId, path: &str, name: &str) -> Result<(), RestError> {
    // The download manager reports no errors to the page, so check first. Only a GET response explains a refusal.
    if ApiRequest::new("HEAD", path, user).send().await.is_err() {
        ApiRequest::new("GET", path, user).with_header("range", "bytes=0-0".to_owned()).send().await?;
    }
    let separator = if path.contains('?') { '&' } else { '?' };
    let user = js_sys::encode_uri_component(user.as_str());
    save_url(&format!("{}{path}{separator}user={user}", server_url::api()), name)
}
