//! REST client for the server under test.

use std::net::SocketAddr;

use reqwest::multipart::{Form, Part};
use reqwest::{Body, Client, Method, RequestBuilder, Response, header};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shared::ids::Version;
use shared::wire::rest::{FileOut, USER_HEADER};

use crate::BenchError;
use crate::timeouts::REQUEST_TIMEOUT;

/// Owner of the uploads.
pub(crate) const USER: &str = "bench";

/// Opens a connection for each request, as separate `curl` commands would.
#[derive(Clone)]
pub(crate) struct Rest {
    pub(crate) addr: SocketAddr,
    client: Client,
}

impl Rest {
    pub(crate) fn new(addr: SocketAddr) -> Result<Self, BenchError> {
        // Plain HTTP must also work on a machine without a system trust store.
        let builder = Client::builder().tls_certs_only([]).no_proxy();
        Ok(Self { addr, client: builder.pool_max_idle_per_host(0).timeout(REQUEST_TIMEOUT).build()? })
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, BenchError> {
        Ok(send(self.request(Method::GET, path)).await?.json().await?)
    }

    pub(crate) async fn put(&self, path: &str, body: &(impl Serialize + Sync)) -> Result<(), BenchError> {
        send(self.request(Method::PUT, path).json(body)).await.map(drop)
    }

    pub(crate) async fn text(&self, path: &str) -> Result<String, BenchError> {
        Ok(send(self.request(Method::GET, path)).await?.text().await?)
    }

    /// Uploads a new file, or the version after `previous`.
    pub(crate) async fn upload(&self, previous: Option<(&str, Version)>, content: Body) -> Result<FileOut, BenchError> {
        let request = match previous {
            Some((file, version)) => self.conditional(Method::PUT, file, version),
            None => self.request(Method::POST, "/files"),
        };
        let form = Form::new().part("uploaded", Part::stream(content).file_name("bench"));
        Ok(send(request.multipart(form)).await?.json().await?)
    }

    pub(crate) async fn publish(&self, name: &str, content: Body) -> Result<FileOut, BenchError> {
        Ok(send(self.request(Method::PUT, &format!("/names/{name}")).body(content)).await?.json().await?)
    }

    pub(crate) async fn delete(&self, file: &str, version: Version) -> Result<(), BenchError> {
        send(self.conditional(Method::DELETE, file, version)).await.map(drop)
    }

    fn conditional(&self, method: Method, file: &str, version: Version) -> RequestBuilder {
        self.request(method, &format!("/files/{file}")).header(header::IF_MATCH, format!("\"{version}\""))
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("http://{}{path}", self.addr)).header(USER_HEADER, USER)
    }
}

async fn send(request: RequestBuilder) -> Result<Response, BenchError> {
    let response = request.send().await?;
    if response.status().is_success() { Ok(response) } else { Err(BenchError::Refused(response.text().await?)) }
}
