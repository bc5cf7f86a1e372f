//! Measures servers on PostgreSQL and S3 against the bare S3 client. Run by `make bench-shared`.
//!
//! Arguments: the `grapevine` binary and, optionally, an older one to compare embedded storage with.
#![expect(clippy::unwrap_used, clippy::print_stdout, clippy::cast_precision_loss, reason = "a benchmark")]

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use grapevine_backends::s3::S3;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::postgres::{Database, Postgres};
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::seaweed::{Bucket, Seaweed};
use object_store::{ObjectStoreExt as _, WriteMultipart};
use reqwest::{Client, Method, RequestBuilder};
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::sleep;

const CLIENTS: usize = 32;
const SMALL_UPLOADS: u32 = 4000;
const LARGE_BYTES: usize = 512 << 20;
const RUNS: u32 = 5;

struct Process {
    child: Child,
    port: u16,
    peer_port: u16,
    client: Client,
    _dir: TempDir,
}

impl Process {
    fn start(binary: &str, args: &str, variables: &[(String, String)], [port, peer_port]: [u16; 2]) -> Self {
        let (dir, mut command) = (tempfile::tempdir().unwrap(), Command::new(binary));
        command.args(args.split_whitespace()).arg("--data-dir").arg(dir.path()).envs(variables.iter().cloned());
        Self {
            child: command.stderr(Stdio::null()).spawn().unwrap(),
            port,
            peer_port,
            client: Client::new(),
            _dir: dir,
        }
    }

    async fn serve(binary: &str, storage: Option<(&Database, &Bucket)>, flags: &str) -> Self {
        let ports @ [port, peer_port] = free_ports();
        let urls =
            storage.map(|(database, bucket)| format!("--database-url {} --blob-url {}", database.url(), bucket.url()));
        let args =
            format!("serve --peers 0 --port {port} --peer-port {peer_port} {} {flags}", urls.unwrap_or_default());
        let server = Self::start(binary, &args, &storage.map_or_default(|(_, bucket)| bucket.variables()), ports);
        server.wait_for("/ready", |ready| ready.get("ready") == Some(&true.into())).await;
        server
    }

    async fn peers(&self, binary: &str, count: usize) -> Vec<Self> {
        let args = format!("peer --port 0 --peer 127.0.0.1:{}", self.peer_port);
        let peers = (0..count).map(|_| Self::start(binary, &args, &[], [0; 2])).collect();
        self.wait_for("/ready", |ready| ready.pointer("/machines/online") == Some(&count.into())).await;
        peers
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("http://127.0.0.1:{}{path}", self.port)).header("X-User-Id", "alice")
    }

    /// Publishes a name and returns the file's ID.
    async fn publish(&self, name: &str, content: Bytes) -> Option<String> {
        let response = self.request(Method::PUT, &format!("/names/{name}")).body(content).send().await.ok()?;
        Some(response.json::<Value>().await.ok()?.get("id")?.as_str()?.to_owned())
    }

    async fn wait_for(&self, path: &str, is_done: impl Fn(&Value) -> bool) {
        let get = async || self.request(Method::GET, path).send().await?.json::<Value>().await;
        while !get().await.is_ok_and(|json| is_done(&json)) {
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn wait_for_rollout(&self, id: &str) {
        self.wait_for(&format!("/files/{id}/rollout"), |rollout| rollout.get("complete") == Some(&true.into())).await;
    }

    async fn upload_rate(&self, run: u32) -> f64 {
        rate(run, async |content| {
            let form = reqwest::multipart::Form::new()
                .part("uploaded", reqwest::multipart::Part::bytes(content.to_vec()).file_name("a"));
            self.request(Method::POST, "/files")
                .multipart(form)
                .send()
                .await
                .unwrap()
                .error_for_status()
                .unwrap()
                .bytes()
                .await
                .unwrap();
        })
        .await
    }

    fn peak_memory(&self) -> String {
        let status =
            std::fs::read_to_string(Path::new("/proc").join(self.child.id().to_string()).join("status")).unwrap();
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap().trim().to_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().and(self.child.wait()).unwrap();
    }
}

fn random_bytes(seed: u32, count: usize) -> Bytes {
    let mut bytes = vec![0; count];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// Returns how many distinct 4 KiB blobs per second `upload` stores.
async fn rate(run: u32, upload: impl AsyncFn(Bytes)) -> f64 {
    let (next, began) = (AtomicU32::new(0), Instant::now());
    let client = async |_| {
        while let number @ 0..SMALL_UPLOADS = next.fetch_add(1, Ordering::Relaxed) {
            upload(random_bytes(run * SMALL_UPLOADS + number, 4096)).await;
        }
    };
    join_all((0..CLIENTS).map(client)).await;
    f64::from(SMALL_UPLOADS) / began.elapsed().as_secs_f64()
}

async fn seconds(work: impl Future) -> f64 {
    let began = Instant::now();
    work.await;
    began.elapsed().as_secs_f64()
}

/// Runs two measurements alternately, and prints their medians.
async fn compare(what: &str, own: impl AsyncFn(u32) -> f64, baseline: impl AsyncFn(u32) -> f64) {
    let mut results = [Vec::new(), Vec::new()];
    for run in 0..RUNS {
        results[1].push(baseline(run).await);
        results[0].push(own(run).await);
    }
    let [own, baseline] = results.clone().map(|values| percentile(values, 50));
    println!("{what}: {own:.2}, baseline {baseline:.2}, ratio {:.2}; all runs: {results:.2?}", own / baseline);
}

fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values.swap_remove(values.len() * percent / 100)
}

async fn uploads(binary: &str) {
    let (database, bucket) = (Postgres::shared().create_database(), Seaweed::shared().create_bucket());
    let s3 = S3::new(&bucket.url(), bucket.variables()).unwrap();
    let server = Process::serve(binary, Some((&database, &bucket)), "").await;
    let publish = async |run| {
        let content = random_bytes(run, LARGE_BYTES);
        seconds(async { server.publish(&format!("large{run}"), content).await.unwrap() }).await
    };
    let multipart = async |run| {
        let content = random_bytes(run, LARGE_BYTES);
        seconds(async {
            let upload = s3.client().put_multipart(&format!("bare/large{run}").into()).await.unwrap();
            let mut writer = WriteMultipart::new_with_chunk_size(upload, 8 << 20);
            for start in (0..LARGE_BYTES).step_by(8 << 20) {
                writer.wait_for_capacity(4).await.unwrap();
                writer.put(content.slice(start..start + (8 << 20)));
            }
            writer.finish().await.unwrap()
        })
        .await
    };
    compare("512 MiB upload, s", publish, multipart).await;
    println!("peak memory of the server: {}", server.peak_memory());
    let put = async |content: Bytes| {
        s3.client().put(&format!("bare/{}", blake3::hash(&content)).into(), content.into()).await.unwrap();
    };
    compare("4 KiB uploads per second", async |run| server.upload_rate(run).await, async |run| rate(run, &put).await)
        .await;
}

async fn cold_cache_and_failover(binary: &str) {
    let (database, bucket) = (Postgres::shared().create_database(), Seaweed::shared().create_bucket());
    let proxy = Proxy::start(bucket.s3_port);
    let survivor =
        Process::serve(binary, Some((&database, &Bucket { s3_port: proxy.port, ..bucket.clone() })), "").await;
    let _peers = survivor.peers(binary, 8).await;
    for (what, size, flags) in
        [("in the outbox", 4096, "--amqp-url amqp://127.0.0.1:9"), ("forwarded", 4096, ""), ("forwarded", 64 << 20, "")]
    {
        // This host has no link to the overlay, so only the survivor can deliver its change.
        let (host, before) = (Process::serve(binary, Some((&database, &bucket)), flags).await, proxy.response_bytes());
        let id = host.publish(&format!("f{}", host.port), random_bytes(host.port.into(), size)).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        drop(host);
        let took = seconds(survivor.wait_for_rollout(&id)).await;
        let read = (proxy.response_bytes() - before) as f64 / size as f64;
        println!(
            "{size} bytes, {what}: on 8 machines {took:.1} s after the kill; S3 responses: {read:.3} times the size"
        );
    }
}

async fn outages(binary: &str) {
    let (mut postgres, bucket) = (Postgres::start(None), Seaweed::shared().create_bucket());
    let proxy = Proxy::start(bucket.s3_port);
    let server =
        Process::serve(binary, Some((&postgres.create_database(), &Bucket { s3_port: proxy.port, ..bucket })), "")
            .await;
    let recover = async |name| {
        server.wait_for("/ready", |ready| ready.get("ready") == Some(&true.into())).await;
        server.publish(name, Bytes::from_static(b"data")).await.unwrap()
    };
    postgres.crash();
    sleep(Duration::from_secs(20)).await;
    postgres.restart();
    println!("ready and uploaded after PostgreSQL returned: {:.2} s", seconds(recover("a")).await);
    proxy.set_down(true);
    sleep(Duration::from_secs(20)).await;
    proxy.set_down(false);
    println!("ready and uploaded after S3 returned: {:.2} s", seconds(recover("b")).await);
}

async fn million_files(binary: &str) {
    let (database, bucket) = (Postgres::shared().create_database(), Seaweed::shared().create_bucket());
    let server = Process::serve(binary, Some((&database, &bucket)), "").await;
    let id = "'00000000-0000-7000-8000-' || lpad(n::text, 12, '0')";
    database.query(&format!(
        "INSERT INTO files SELECT {id}, CASE n % 2 WHEN 0 THEN 'alice' ELSE 'user' || n % 100 END, 1, 0, n
         FROM generate_series(1, 1000000) n;
         INSERT INTO versions SELECT {id}, 1, n, 'f' || n, 'text/plain', 1, md5(n::text) || md5(n::text), NULL, n, NULL, '{}', 'f' || n
         FROM generate_series(1, 1000000) n; ANALYZE",
        "0".repeat(64)
    ));
    for template in ["/files?after=ID", "/files/ID/meta", "/names?prefix=f&after=fN", "/rollouts?after=ID"] {
        let mut times = Vec::new();
        for number in (1..=1000).map(|request| request * 1000) {
            let path = template
                .replace("ID", &format!("00000000-0000-7000-8000-{number:012}"))
                .replace('N', &number.to_string());
            let get = async { server.request(Method::GET, &path).send().await?.error_for_status()?.bytes().await };
            times.push(seconds(async { get.await.unwrap() }).await * 1000.0);
        }
        println!(
            "1,000,000 files, {template}: p50 {:.1} ms, p99 {:.1} ms",
            percentile(times.clone(), 50),
            percentile(times, 99)
        );
    }
}

#[tokio::main]
async fn main() {
    let mut args = std::env::args().skip(1).filter(|arg| !arg.starts_with("--"));
    let Some(binary) = args.next() else { return println!("run `make bench-shared`") };
    if let Some(older) = args.next() {
        let embedded = async |binary: &str, run| Process::serve(binary, None, "").await.upload_rate(run).await;
        return compare(
            "embedded, 4 KiB uploads per second",
            async |run| embedded(&binary, run).await,
            async |run| embedded(&older, run).await,
        )
        .await;
    }
    uploads(&binary).await;
    cold_cache_and_failover(&binary).await;
    outages(&binary).await;
    million_files(&binary).await;
}
