//! The interface to the object store that several hosts share.

use std::fmt::{self, Debug};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use grapevine_blob::error::BlobError;

pub type Request<'a, T> = BoxFuture<'a, Result<T, BlobError>>;

/// An S3 bucket. Keys are relative to the installation's prefix. Every request has a timeout.
pub trait Bucket: Debug + Send + Sync {
    /// Checks that the bucket exists and can be read.
    fn check(&self) -> Request<'_, ()>;

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Option<Object>>;

    /// Returns the size of an object, if it exists. Override it with a request that starts no download.
    fn size_bytes<'a>(&'a self, key: &'a str) -> Request<'a, Option<u64>> {
        Box::pin(async move { Ok(self.get(key).await?.map(|object| object.size_bytes)) })
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, ()>;

    /// Deletes an object if it exists.
    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()>;

    /// Starts a multipart upload and returns its ID.
    fn begin_upload<'a>(&'a self, key: &'a str) -> Request<'a, String>;

    /// Uploads the part with the zero-based `index` and returns its tag.
    fn put_part<'a>(&'a self, key: &'a str, upload: &'a str, index: usize, bytes: Bytes) -> Request<'a, String>;

    fn complete_upload<'a>(&'a self, key: &'a str, upload: &'a str, tags: Vec<String>) -> Request<'a, ()>;

    /// Aborts a multipart upload if it exists.
    fn abort_upload<'a>(&'a self, key: &'a str, upload: &'a str) -> Request<'a, ()>;
}

pub struct Object {
    pub size_bytes: u64,
    pub body: BoxStream<'static, Result<Bytes, BlobError>>,
}

impl Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Object").field("size_bytes", &self.size_bytes).finish_non_exhaustive()
    }
}
