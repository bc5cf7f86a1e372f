//! `grapevine push`: uploads a file, a directory or standard input under a name.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::hint::Hint;
use grapevine_base::names::Name;
use grapevine_control::publish_rules::{former_readers_warning, kind_change, no_readers_warning};
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::releases::DiffOut;
use grapevine_control::wire::set::{MAX_MEMBERS, MemberIn, SetIn};
use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use reqwest::StatusCode;
use serde::de::DeserializeOwned;
use shared::format::bytes;
use shared::ids::ContentHash;
use tempfile::NamedTempFile;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::client::Client;
use crate::client::known_chunks::KnownChunks;
use crate::client::names::{Purpose, STALL_TIMEOUT, new_commit_id};
use crate::error::ClientError;
use crate::progress::Progress;
use crate::publish::body::{self, Upload};
use crate::publish::cache::Cache;
use crate::publish::delta::Delta;
use crate::publish::error::PublishError;
use crate::publish::fallback::Fallback;
use crate::publish::target::Target;
use crate::publish::{Session, warn};
use crate::push_request::PushRequest;
use crate::retry::Retry;

/// The path that means standard input or output.
pub const STDIO: &str = "-";
/// From this round trip on, Linux's default send buffer keeps one connection below 1 Gbit/s.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(30);
/// Time for the server to sync and commit a complete upload.
const COMMIT_TIMEOUT: Duration = Duration::from_mins(10);
/// Smaller content is uploaded whole, which saves a request.
const MIN_DELTA_BYTES: u64 = 1 << 20;
/// The lowest speed at which the server is expected to copy known chunks, during which it reads no more of the body.
const MIN_COPY_BYTES_PER_S: u64 = 20 << 20;

/// A scanned source that may be published.
pub(super) struct Prepared {
    pub(super) request: PushRequest,
    pub(super) target: Target,
    pub(super) source: Arc<Source>,
    pub(super) cache: Option<Cache>,
    /// The copy of a stream.
    pub(super) spooled: Option<NamedTempFile>,
}

/// The content that one attempt uploaded.
#[derive(Clone, Copy)]
struct Sent {
    /// Whether the whole body was sent.
    is_complete: bool,
    hash: Option<ContentHash>,
    body_bytes: u64,
    has_lanes: bool,
}

impl Session {
    /// Publishes the source at most once, however often the upload is repeated.
    ///
    /// # Errors
    /// Fails if the source is unusable or changes while it is read, or if the server rejects it or stays unavailable.
    pub async fn publish(&self, request: PushRequest) -> Result<PublishOut, PublishError> {
        let prepared = self.prepare(request).await?;
        let readers = prepared.request.readers.as_ref();
        let former_readers = match &prepared.target.before {
            Some(before) if readers.is_some() => self.client.readers(&before.id).await?,
            _ => None,
        };
        match self.send::<PublishOut>(&prepared, Purpose::Publish(&new_commit_id()?)).await {
            // Without a hash, the server has verified the chunks.
            Ok((published, hash)) if hash.is_none_or(|it| it.to_string() == published.file.content_hash) => {
                self.warn_without_readers(&prepared).await;
                if let Some(warning) =
                    former_readers.zip(readers).and_then(|(before, now)| former_readers_warning(&before, now))
                {
                    warn(&warning);
                }
                Ok(published)
            }
            Ok(_) => Err(PublishError::Corrupted),
            Err(error) => Err(prepared.target.explain(error).await),
        }
    }

    /// Uploads `first` and the `others`, each in the session of its owner, and then publishes all of them or none.
    pub async fn publish_set(
        &self,
        first: PushRequest,
        others: Vec<(Self, PushRequest)>,
    ) -> Result<PublishOut, PublishError> {
        let mut set = SetIn {
            members: Vec::new(),
            message: first.message.clone(),
            now: first.is_immediate,
            again: first.again,
            allow_empty: false,
            allow_kind_change: first.allow_kind_change,
            despite_lock: first.despite_lock,
        };
        let mut scanned = Vec::new();
        for (session, request) in [(self.clone(), first)].into_iter().chain(others) {
            scanned.push(session.prepare(request).await?);
        }
        Target::check_set(scanned.iter().map(|it| &it.target))?;

        // Uploads can outlast the time for retries, so this counts attempts. A rival replaces each member at most once.
        let mut repeats_left = MAX_MEMBERS;
        loop {
            set.members.clear();
            for prepared in &scanned {
                set.members.push(prepared.target.session.upload_member(prepared).await?);
            }

            match self.client.publish_set(&set).await {
                // A simultaneous push has replaced some of the uploads, but not the one that decides between them.
                Err(error @ ClientError::Rejected { status: StatusCode::FAILED_DEPENDENCY, .. })
                    if repeats_left > 0 =>
                {
                    repeats_left -= 1;
                    self.client.retry().back_off(error).await?;
                }
                result => return Ok(result?),
            }
        }
    }

    async fn upload_member(&self, prepared: &Prepared) -> Result<MemberIn, PublishError> {
        let (member, hash): (MemberIn, _) = self.send(prepared, Purpose::Set).await?;
        if hash.is_some_and(|it| Some(it.to_string()) != member.content_hash) {
            return Err(PublishError::Corrupted);
        }
        Ok(MemberIn { if_version: prepared.request.if_version, ..member })
    }

    /// Uploads the source, and returns its differences from the latest version instead of publishing it.
    pub async fn preview(&self, request: PushRequest) -> Result<(String, DiffOut), PublishError> {
        let prepared = self.prepare(request).await?;
        prepared.target.check_version()?;
        let (diff, _hash) = self.send(&prepared, Purpose::DryRun).await?;
        prepared.target.warn_of_lock().await;
        self.warn_without_readers(&prepared).await;
        Ok((prepared.target.spelled(), diff))
    }

    async fn warn_without_readers(&self, prepared: &Prepared) {
        if let Some(readers) = &prepared.request.readers
            && let Ok(machines) = self.client.once().roster().await
            && let Some(warning) = no_readers_warning(&machines, readers)
        {
            warn(&format!("{warning}; see {}", Hint::client("machines")));
        }
    }

    async fn prepare(&self, request: PushRequest) -> Result<Prepared, PublishError> {
        let name = request.name.clone().map_or_else(|| default_name(&request.path), Ok)?;
        let scanned = request.clone();
        let (source, spooled) = spawn_blocking(move || scan(scanned)).await??;
        let target = Target::find(self.clone(), name, request.if_version).await?;
        if request.name.is_some() {
            target.refuse_stray_spaces()?;
        }
        if !request.allow_kind_change {
            refuse_kind_change(&target, &source)?;
        }

        let is_cached = spooled.is_none() && source.size_bytes() >= MIN_DELTA_BYTES;
        let cache = if is_cached { Cache::of(source.contents().root()) } else { None };
        let prepared = Prepared { request, target, source, cache, spooled };
        self.screen(&prepared).await?;

        if prepared.source.omits_git() {
            // Standard error may be closed.
            drop(writeln!(io::stderr(), "left out .git; pass --keep-git to publish it"));
        }
        for warning in prepared.source.warnings() {
            warn(&warning);
        }
        Ok(prepared)
    }

    /// Like [`Self::send_once`], but reads a source again if only its change times have moved.
    async fn send<T: DeserializeOwned>(
        &self,
        prepared: &Prepared,
        purpose: Purpose<'_>,
    ) -> Result<(T, Option<ContentHash>), PublishError> {
        let sent = self.send_once(prepared, purpose).await;
        if !matches!(sent, Err(PublishError::Source(TreeError::Changed(_)))) {
            return sent;
        }
        let source = Arc::clone(&prepared.source);
        spawn_blocking(move || source.compare_by_content().and_then(|()| source.check_unchanged()))
            .await?
            .map_err(PublishError::Source)?;
        self.send_once(prepared, purpose).await
    }

    /// Uploads until the server responds, or turns out to have committed an attempt whose response was lost.
    /// Also returns the content's hash, if it was computed.
    async fn send_once<T: DeserializeOwned>(
        &self,
        prepared: &Prepared,
        purpose: Purpose<'_>,
    ) -> Result<(T, Option<ContentHash>), PublishError> {
        let Prepared { target: Target { name, .. }, source, .. } = prepared;
        let mut retry = self.client.retry();
        let mut most_known = 0;
        let mut fallback = Fallback::default();
        let mut sent_bytes = 0;
        loop {
            let mut delta = None;
            if source.size_bytes() >= MIN_DELTA_BYTES {
                let mut round_trip = Duration::MAX;
                if matches!(purpose, Purpose::Publish(_)) {
                    timed(&mut round_trip, self.check(prepared)).await?;
                }
                let mut known = timed(&mut round_trip, self.client.known_chunks(name)).await?;
                known.has_lanes &= round_trip >= LONG_ROUND_TRIP && !self.client.is_local();
                known.is_prefetched &= matches!(purpose, Purpose::Publish(_));
                fallback.limit(&mut known);
                delta = Some(plan_delta(&self.client, prepared, known).await?);
            }
            let known = delta.as_ref().map(|delta| Arc::clone(&delta.known));
            let count = known.as_ref().map_or(0, |known| known.count());
            // An upload that has advanced gets a new budget.
            if count > most_known {
                retry = self.client.retry();
                most_known = count;
            }
            let (response, sent) = self.upload(prepared, purpose, delta).await?;
            sent_bytes += sent.body_bytes;
            let result = match response {
                Err(error) if known.as_ref().is_some_and(|known| fallback.advance(known, &error)) => None,
                Ok(response) if sent.is_complete => Some(response),
                Ok(_) => return Err(PublishError::Corrupted),
                Err(error) => {
                    if let Some(known) = &known {
                        fallback.narrow(known);
                    }
                    // A proxy that refuses a lane is no outage, so the attempt with one connection uses no retry. The server's
                    // own refusals have a kind.
                    let is_free = sent.has_lanes && (error.is_transient() || error.kind().is_none());
                    self.recover(error, purpose, (!is_free).then_some(&mut retry)).await?
                }
            };
            if let Some(result) = result {
                report_sent(sent_bytes, source.size_bytes());
                return Ok((result, sent.hash));
            }
        }
    }

    /// Finds out what became of an upload that has failed with `error`. Returns `None` if another attempt is due, which
    /// without `retry` is at once.
    async fn recover<T: DeserializeOwned>(
        &self,
        error: ClientError,
        purpose: Purpose<'_>,
        retry: Option<&mut Retry>,
    ) -> Result<Option<T>, ClientError> {
        if let Purpose::Publish(id) = purpose
            && (error.is_transient() || error.is_commit_in_progress())
            && let Some(published) = self.client.outcome(id).await?
        {
            return Ok(Some(published));
        }
        let Some(retry) = retry else { return Ok(None) };
        // A proxy may hide the outcome. Each attempt sends the content again, so the time for retries limits them.
        let paused = if error.is_commit_in_progress() { retry.back_off(error).await } else { retry.pause(error).await };
        paused.map(|()| None)
    }

    /// Fails if the server would refuse the push.
    async fn check(
        &self,
        Prepared { request, target: Target { name, .. }, source, .. }: &Prepared,
    ) -> Result<(), PublishError> {
        let check = async |hash| self.client.check(name, request, hash).await;
        match check(None).await {
            // The name or its open rollout may already have the content, which only reading all of it can show.
            Err(ClientError::Rejected { status: StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED, .. }) => {
                Ok(check(Some(hash_source(source).await?)).await?)
            }
            checked => Ok(checked?),
        }
    }

    async fn upload<T: DeserializeOwned>(
        &self,
        Prepared { request, target: Target { name, .. }, source, .. }: &Prepared,
        purpose: Purpose<'_>,
        delta: Option<Delta>,
    ) -> Result<(Result<T, ClientError>, Sent), PublishError> {
        let total = source.size_bytes();
        let length = delta.is_none().then_some(total);
        let refers = delta.as_ref().is_some_and(|delta| delta.known.count() > 0);
        let copy_time = Duration::from_secs(if refers { total / MIN_COPY_BYTES_PER_S } else { 0 });
        let Upload { body, lanes, mut sent, reader, guard } = body::start(Arc::clone(source), delta);
        let has_lanes = !lanes.is_empty();
        let mut request = pin!(self.client.put(name, request, purpose, body, lanes, length));
        let mut progress = Progress::new("uploading");
        let response = loop {
            let done = sent.borrow_and_update().source_bytes;
            progress.set_bytes(done, total);
            let limit = copy_time + if done < total { STALL_TIMEOUT } else { COMMIT_TIMEOUT };
            tokio::select! {
                response = &mut request => break response,
                Ok(()) = sent.changed() => {}
                () = sleep(limit) => break Err(ClientError::Timeout(limit)),
            }
        };
        drop(guard);
        let body_bytes = sent.borrow().body_bytes;
        match reader.await? {
            Ok(hash) => Ok((response, Sent { is_complete: true, hash, body_bytes, has_lanes })),
            Err(TreeError::Output(_)) => Ok((response, Sent { is_complete: false, hash: None, body_bytes, has_lanes })),
            Err(error) => Err(PublishError::Source(error)),
        }
    }
}

/// Awaits `request`, and lowers `shortest` to the time that it takes.
async fn timed<T>(shortest: &mut Duration, request: impl Future<Output = T>) -> T {
    let started = tokio::time::Instant::now();
    let result = request.await;
    *shortest = started.elapsed().min(*shortest);
    result
}

/// Runs before the request, because hashing a large source takes longer than a server waits for a body.
async fn plan_delta(client: &Client, prepared: &Prepared, known: KnownChunks) -> Result<Delta, PublishError> {
    let target = (client.clone(), prepared.target.name.clone());
    let source = Arc::clone(&prepared.source);
    let cache = prepared.cache.clone();
    let is_rescan = prepared.request.is_rescan;
    let runtime = Handle::current();
    let plan = move || Delta::plan(&source, &runtime, target, known, cache, is_rescan);
    spawn_blocking(plan).await?.map_err(PublishError::Source)
}

async fn hash_source(source: &Arc<Source>) -> Result<ContentHash, PublishError> {
    let source = Arc::clone(source);
    spawn_blocking(move || body::hash(&source)).await?.map_err(PublishError::Source)
}

/// Small content is sent as it is, which needs no report.
fn report_sent(sent_bytes: u64, size_bytes: u64) {
    if size_bytes >= MIN_DELTA_BYTES {
        // Standard error may be closed.
        drop(writeln!(io::stderr(), "{}", describe_sent(sent_bytes, size_bytes)));
    }
}

fn describe_sent(sent_bytes: u64, size_bytes: u64) -> String {
    // The framing of a single attempt adds far less.
    let repeats = if sent_bytes > size_bytes + size_bytes / 100 { ", counting repeated attempts" } else { "" };
    format!("uploaded {} of {}{repeats}", bytes(sent_bytes), bytes(size_bytes))
}

fn refuse_kind_change(target: &Target, source: &Source) -> Result<(), PublishError> {
    let change = target.before.as_ref().and_then(|latest| kind_change(latest, source.is_directory()));
    let Some((old, new)) = change else { return Ok(()) };
    let name = target.spelled();
    let archive = if old == "directory" { ". An archive is not unpacked, so push the directory itself" } else { "" };
    Err(PublishError::Refused(format!(
        "{name} is a {old}; pass --allow-kind-change to replace it with a {new}{archive}"
    )))
}

fn default_name(path: &Path) -> Result<Name, PublishError> {
    let absolute = path.canonicalize().ok();
    let name = path.file_name().or_else(|| absolute.as_ref()?.file_name()).filter(|_| !is_stream(path));
    let name = name.and_then(|name| name.to_str()?.parse().ok());
    name.ok_or_else(|| PublishError::Refused(format!("cannot derive a name from {}; pass --name", path.display())))
}

fn is_stream(path: &Path) -> bool {
    path == Path::new(STDIO) || path.metadata().is_ok_and(|found| found.file_type().is_fifo())
}

/// Scans the source. A stream is first copied to a temporary file, so that a retry can read it again. Blocking.
fn scan(request: PushRequest) -> Result<(Arc<Source>, Option<NamedTempFile>), PublishError> {
    let PushRequest { path, scan, allow_empty, .. } = request;
    let has_exclusions = !scan.excludes.is_empty() || !scan.exclude_from.is_empty();
    let spooled = match &path {
        path if path == Path::new(STDIO) => Some(spool(io::stdin())?),
        path if is_stream(path) => Some(spool(File::open(path).map_err(TreeError::io("read", path))?)?),
        path if path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) => {
            return Err(PublishError::Refused(format!("{} is a device or socket, not a file", path.display())));
        }
        _ => None,
    };
    let source = Source::open(spooled.as_ref().map_or(&path, NamedTempFile::path), scan);
    let source = source.map_err(PublishError::Source)?;
    if !allow_empty && source.entries().unwrap_or(source.size_bytes()) == 0 {
        let what = if path == Path::new(STDIO) { "standard input".to_owned() } else { path.display().to_string() };
        let state = match (has_exclusions, source.omits_git()) {
            (true, _) => "is empty after --exclude",
            (false, true) => "is empty without .git",
            (false, false) => "is empty",
        };
        return Err(PublishError::Refused(format!("{what} {state}; pass --allow-empty to publish it anyway")));
    }
    Ok((Arc::new(source), spooled))
}

fn spool(mut input: impl Read) -> Result<NamedTempFile, TreeError> {
    let copied = NamedTempFile::new().and_then(|mut file| io::copy(&mut input, &mut file).map(|_bytes| file));
    copied.map_err(TreeError::io("copy the input to", &std::env::temp_dir()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_beyond_the_size_is_explained() {
        assert_eq!(describe_sent(100_100_000, 100_000_000), "uploaded 100 MB of 100 MB");
        assert_eq!(describe_sent(108_000_000, 100_000_000), "uploaded 108 MB of 100 MB, counting repeated attempts");
    }
}
