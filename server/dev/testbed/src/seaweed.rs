//! A private SeaweedFS server with its S3 gateway. Tests inspect and damage buckets through its filer, not through S3.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::ports::free_ports;
use crate::prerequisites::program;
use crate::process_group::ProcessGroup;
use crate::test_run::{self, unique_name};
use crate::wait::wait_for;

const ACCESS_KEY: &str = "grapevine";
pub const SECRET_KEY: &str = "s3-secret";

#[derive(Debug)]
pub struct Seaweed {
    s3_port: u16,
    filer_port: u16,
}

/// One bucket of a [`Seaweed`].
#[derive(Debug, Clone)]
pub struct Bucket {
    pub s3_port: u16,
    pub filer_port: u16,
    pub name: String,
}

impl Seaweed {
    /// Returns a server that starts on first use and stops when the test run ends.
    pub fn shared() -> &'static Self {
        static SERVER: LazyLock<Seaweed> = LazyLock::new(|| {
            let [s3_port, filer_port] = test_run::once("seaweedfs", Seaweed::start);
            Seaweed { s3_port, filer_port }
        });
        &SERVER
    }

    /// Returns the ports of the S3 gateway and the filer.
    fn start() -> [u16; 2] {
        let dir = tempfile::Builder::new().prefix("grapevine-seaweed").tempdir().unwrap();
        let credentials = json!([{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }]);
        let identity =
            json!({ "name": "test", "credentials": credentials, "actions": ["Admin", "Read", "List", "Write"] });
        fs::write(dir.path().join("s3.json"), json!({ "identities": [identity] }).to_string()).unwrap();
        let ports = free_ports::<8>();
        let [.., filer_port, _, s3_port, _] = ports;
        let listeners = ["master", "volume", "filer", "s3"]
            .into_iter()
            .flat_map(|part| [format!("{part}.port"), format!("{part}.port.grpc")]);
        let mut command = vec![program("weed"), "server".to_owned()];
        command.extend(listeners.zip(ports).map(|(flag, port)| format!("-{flag}={port}")));
        let paths =
            [("dir", ""), ("s3.config", "s3.json"), ("s3.localSocket", "s3.sock"), ("filer.localSocket", "filer.sock")];
        command.extend(paths.map(|(flag, name)| format!("-{flag}={}", dir.path().join(name).display())));
        let fixed = "-s3 -s3.port.iceberg=0 -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
                     -volume.max=1000 -volume.minFreeSpace=10MiB";
        let command: Vec<&str> = command.iter().map(String::as_str).chain(fixed.split_whitespace()).collect();
        let environment = [("WEED_MASTER_VOLUME_GROWTH_COPY_1", "1".to_owned())];
        let server = ProcessGroup::spawn(&command, &dir.path().join("log"), &environment);
        let probe = Bucket { s3_port, filer_port, name: "probe".to_owned() };
        let is_listening = || TcpStream::connect((Ipv4Addr::LOCALHOST, s3_port)).is_ok();
        wait_for("SeaweedFS", || is_listening() && probe.filer("PUT", "probe", b"probe").is_some());
        server.share();
        test_run::keep(dir);
        [s3_port, filer_port]
    }

    pub fn create_bucket(&self) -> Bucket {
        let bucket = Bucket { s3_port: self.s3_port, filer_port: self.filer_port, name: unique_name() };
        // A file outside the prefix creates the bucket and its first volume. A busy server may refuse the first attempt.
        wait_for("the bucket", || bucket.filer("PUT", "created", b"created").is_some());
        bucket
    }
}

impl Bucket {
    pub fn url(&self) -> String {
        format!("s3://{}/prefix", self.name)
    }

    /// Returns the variables that point a client to this server.
    pub fn variables(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://127.0.0.1:{}", self.s3_port);
        let variables = [
            ("AWS_ENDPOINT_URL", &*endpoint),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    /// Reads the object with a key relative to the prefix.
    pub fn read(&self, key: &str) -> Option<Vec<u8>> {
        self.filer("GET", &format!("prefix/{key}"), b"")
    }

    pub fn write(&self, key: &str, bytes: &[u8]) {
        self.filer("PUT", &format!("prefix/{key}"), bytes).unwrap();
    }

    pub fn delete(&self, key: &str) {
        self.filer("DELETE", &format!("prefix/{key}"), b"").unwrap();
    }

    /// Lists the keys of the blobs, sorted.
    pub fn blobs(&self) -> Vec<String> {
        self.list("prefix/blobs").into_iter().map(|name| format!("blobs/{name}")).collect()
    }

    /// Counts the multipart uploads that are neither complete nor aborted.
    pub fn open_uploads(&self) -> usize {
        self.list(".uploads").len()
    }

    fn list(&self, dir: &str) -> Vec<String> {
        let Some(json) = self.filer("GET", &format!("{dir}/?limit=1000000"), b"") else { return Vec::new() };
        let listing: Value = serde_json::from_slice(&json).unwrap();
        let entries = listing.get("Entries").and_then(Value::as_array).into_iter().flatten();
        entries.filter_map(|entry| Some(entry.get("FullPath")?.as_str()?.rsplit_once('/')?.1.to_owned())).collect()
    }

    /// Sends a request and returns the body of a successful response.
    fn filer(&self, method: &str, path: &str, body: &[u8]) -> Option<Vec<u8>> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.filer_port)).ok()?;
        let (name, length) = (&self.name, body.len());
        let head = format!(
            "{method} /buckets/{name}/{path} HTTP/1.0\r\nAccept: application/json\r\nContent-Length: {length}\r\n\r\n"
        );
        stream.write_all(&[head.as_bytes(), body].concat()).ok()?;
        let mut response = BufReader::new(stream);
        let head: Vec<String> =
            response.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        if !head.first()?.starts_with("HTTP/1.0 2") {
            return None;
        }
        // The filer can take 10 s to close the connection.
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let mut body = Vec::new();
        response.take(length.unwrap_or(u64::MAX)).read_to_end(&mut body).ok()?;
        Some(body)
    }
}
