//! An S3 bucket, configured by the standard `AWS_*` variables.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use grapevine_base::error_chain::root_cause;
use grapevine_base::text::unquote;
use grapevine_blob::error::BlobError;
use grapevine_storage::blobs::bucket::{Bucket, Object, Request};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;
use object_store::{BackoffConfig, ClientConfigKey, Error, ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use tokio::time::timeout;

use crate::ConfigError;

const FORM: &str = "expected s3://BUCKET/PREFIX; set credentials and the endpoint in AWS_* variables";
/// Timeout for a request without data, and between two pieces of a download.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The slowest upload that does not time out.
const MIN_BYTES_PER_SECOND: u64 = 64 * 1024;
/// Some stores assemble the object before they respond.
const COMPLETE_TIMEOUT: Duration = Duration::from_mins(10);
/// Few and short, so that a client learns of an outage quickly and retries itself.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(50),
        max_backoff: Duration::from_millis(300),
        base: 2.0,
    },
    max_retries: 3,
    retry_timeout: Duration::from_mins(3),
};

pub struct S3 {
    client: AmazonS3,
    prefix: Path,
}

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl S3 {
    /// Configures a client without connecting. `variables` are the process's environment.
    ///
    /// # Errors
    /// Fails if the URL or a variable is invalid.
    pub fn new(url: &str, variables: impl IntoIterator<Item = (String, String)>) -> Result<Self, ConfigError> {
        let (bucket, prefix) = parse(url).ok_or(ConfigError::BlobUrl(FORM))?;
        let client_key = AmazonS3ConfigKey::Client;
        // Each request has its own timeout, which depends on its size.
        let mut builder = AmazonS3Builder::new()
            .with_retry(RETRIES)
            .with_config(client_key(ClientConfigKey::Timeout), "7d")
            .with_config(client_key(ClientConfigKey::ConnectTimeout), "2s");
        for (name, value) in
            variables.into_iter().filter(|(name, value)| name.starts_with("AWS_") && !unquote(value).is_empty())
        {
            let (Ok(key), value) = (name.to_ascii_lowercase().parse(), unquote(&value)) else { continue };
            if matches!(key, AmazonS3ConfigKey::Endpoint | AmazonS3ConfigKey::S3Endpoint) {
                let is_plain = is_plain_endpoint(value).ok_or_else(|| {
                    ConfigError::Variables(format!("{name} must be an http or https URL without credentials"))
                })?;
                builder = if is_plain { builder.with_allow_http(true) } else { builder };
            }
            builder = builder.with_config(key, value);
        }
        let client = builder.with_bucket_name(bucket).build();
        Ok(Self { client: client.map_err(|error| ConfigError::Variables(root_cause(&error)))?, prefix })
    }

    /// Returns the underlying client, which benchmarks use as their baseline.
    pub fn client(&self) -> &AmazonS3 {
        &self.client
    }

    fn path(&self, key: &str) -> Path {
        self.prefix.parts().chain(Path::from(key).parts()).collect()
    }
}

fn parse(url: &str) -> Option<(&str, Path)> {
    let (scheme, rest) = url.split_once("://")?;
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_name =
        !bucket.is_empty() && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_valid = scheme.eq_ignore_ascii_case("s3") && is_name && !prefix.contains(['?', '#', '@']);
    Some((bucket, Path::from_url_path(prefix).ok().filter(|_| is_valid)?))
}

/// Returns whether an endpoint is unencrypted, or `None` if it is invalid.
fn is_plain_endpoint(endpoint: &str) -> Option<bool> {
    let url = url::Url::parse(endpoint).ok().filter(|url| url.has_host() && !endpoint.contains(['@', ' ']))?;
    ["http", "https"].contains(&url.scheme()).then_some(url.scheme() == "http")
}

/// Runs a request, returning `None` if its object does not exist.
async fn optional<T>(limit: Duration, request: impl Future<Output = Result<T, Error>>) -> Result<Option<T>, BlobError> {
    match timeout(limit, request).await {
        Ok(Ok(value)) => Ok(Some(value)),
        Ok(Err(Error::NotFound { .. })) => Ok(None),
        Ok(Err(error)) => Err(unavailable(&describe(&error))),
        Err(_elapsed) => Err(unavailable("timed out waiting for a response")),
    }
}

async fn required<T>(limit: Duration, request: impl Future<Output = Result<T, Error>>) -> Result<T, BlobError> {
    optional(limit, request).await?.ok_or_else(|| unavailable("the bucket or upload does not exist"))
}

fn unavailable(reason: &str) -> BlobError {
    BlobError::Unavailable(format!("S3 request failed: {reason}"))
}

/// Reduces an error to one line. The XML of a response may echo the request's credentials.
fn describe(error: &Error) -> String {
    let text = root_cause(error);
    let element = |name| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let line = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        _ => text.split('<').next().unwrap_or_default().to_owned(),
    };
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn upload_timeout(bytes: &Bytes) -> Duration {
    RESPONSE_TIMEOUT + Duration::from_secs(bytes.len() as u64 / MIN_BYTES_PER_SECOND)
}

impl Bucket for S3 {
    fn check(&self) -> Request<'_, ()> {
        // Unlike a read, a listing tells a missing bucket from a missing object.
        Box::pin(async {
            required(RESPONSE_TIMEOUT, self.client.list_with_delimiter(Some(&self.path("probe")))).await.map(drop)
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Option<Object>> {
        Box::pin(async move {
            let Some(response) = optional(RESPONSE_TIMEOUT, self.client.get(&self.path(key))).await? else {
                return Ok(None);
            };
            let size_bytes = response.meta.size;
            let body = stream::try_unfold(response.into_stream(), async |mut pieces| {
                Ok(required(RESPONSE_TIMEOUT, pieces.try_next()).await?.map(|piece| (piece, pieces)))
            });
            Ok(Some(Object { size_bytes, body: body.boxed() }))
        })
    }

    fn size_bytes<'a>(&'a self, key: &'a str) -> Request<'a, Option<u64>> {
        Box::pin(
            async move { Ok(optional(RESPONSE_TIMEOUT, self.client.head(&self.path(key))).await?.map(|it| it.size)) },
        )
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, ()> {
        Box::pin(async move {
            required(upload_timeout(&bytes), self.client.put(&self.path(key), bytes.into())).await.map(drop)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        Box::pin(async move { optional(RESPONSE_TIMEOUT, self.client.delete(&self.path(key))).await.map(drop) })
    }

    fn begin_upload<'a>(&'a self, key: &'a str) -> Request<'a, String> {
        Box::pin(async move { required(RESPONSE_TIMEOUT, self.client.create_multipart(&self.path(key))).await })
    }

    fn put_part<'a>(&'a self, key: &'a str, upload: &'a str, index: usize, bytes: Bytes) -> Request<'a, String> {
        Box::pin(async move {
            let (path, upload, limit) = (self.path(key), upload.to_owned(), upload_timeout(&bytes));
            Ok(required(limit, self.client.put_part(&path, &upload, index, bytes.into())).await?.content_id)
        })
    }

    fn complete_upload<'a>(&'a self, key: &'a str, upload: &'a str, tags: Vec<String>) -> Request<'a, ()> {
        Box::pin(async move {
            let parts = tags.into_iter().map(|content_id| PartId { content_id }).collect();
            required(COMPLETE_TIMEOUT, self.client.complete_multipart(&self.path(key), &upload.to_owned(), parts))
                .await
                .map(drop)
        })
    }

    fn abort_upload<'a>(&'a self, key: &'a str, upload: &'a str) -> Request<'a, ()> {
        Box::pin(async move {
            optional(RESPONSE_TIMEOUT, self.client.abort_multipart(&self.path(key), &upload.to_owned())).await.map(drop)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_has_a_bucket_and_an_optional_prefix() {
        for (url, prefix) in [("s3://files", ""), ("S3://files/", ""), ("s3://files/a/b/", "a/b")] {
            assert_eq!(parse(url), Some(("files", Path::from(prefix))), "{url}");
        }
        for url in [
            "files",
            "s3://",
            "https://files/a",
            "s3://key:secret@files/a",
            "s3://key/secret@files",
            "s3://files/../a",
            "s3://files/a?b",
        ] {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
