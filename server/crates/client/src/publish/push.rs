//! `grapevine push`: uploads a file, a directory or standard input under a name.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::names::Name;
use grapevine_tree::TreeError;
use grapevine_tree::exclude::Exclude;
use grapevine_tree::pack::{ScanOptions, Source};
use reqwest::StatusCode;
use serde::de::DeserializeOwned;
use shared::format::bytes;
use shared::ids::ContentHash;
use shared::wire::directory::MEDIA_TYPE;
use shared::wire::labels::Labels;
use shared::wire::names::PublishOut;
use shared::wire::releases::DiffOut;
use shared::wire::rest::FileOut;
use tempfile::NamedTempFile;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::client::names::{KnownChunks, STALL_TIMEOUT, Terms};
use crate::error::ClientError;
use crate::publish::body::{self, Upload};
use crate::publish::cache::Cache;
use crate::publish::delta::Delta;
use crate::publish::error::PublishError;
use crate::publish::progress::Progress;
use crate::publish::secrets::{KeySearch, warn_about_former_readers};
use crate::publish::{Session, warn};

/// The path that means standard input or output.
pub const STDIO: &str = "-";
/// Time for the server to sync and commit a complete upload.
const COMMIT_TIMEOUT: Duration = Duration::from_mins(10);
/// Smaller content is uploaded whole, which saves a request.
const MIN_DELTA_BYTES: u64 = 1 << 20;
/// The lowest speed at which the server is expected to copy known chunks, during which it reads no more of the body.
const MIN_COPY_BYTES_PER_S: u64 = 20 << 20;

#[derive(Debug, Clone)]
pub struct PushOptions {
    pub path: PathBuf,
    /// Defaults to the last component of `path`.
    pub name: Option<Name>,
    pub excludes: Vec<Exclude>,
    pub allow_empty: bool,
    /// Whether a file may replace a directory, or a directory a file.
    pub allow_kind_change: bool,
}

/// The options of [`Session::push_with`] that follow those of release 0.2.0.
#[doc(hidden)] // internal
#[derive(Debug, Clone, Default)]
pub struct MoreOptions {
    pub scan: ScanOptions,
    /// Whether the name's policy is bypassed.
    pub is_immediate: bool,
    /// Whether every file is read, whatever the cache says.
    pub is_rescan: bool,
    pub message: Option<String>,
    /// The version that must be the latest, or 0 if the name must not exist.
    pub if_version: Option<u64>,
    /// The labels that a machine needs to get the name. By default, the name keeps its readers.
    pub readers: Option<Labels>,
}

/// A scanned source that may be published.
struct Prepared {
    name: Name,
    source: Arc<Source>,
    /// The name's latest version.
    before: Option<FileOut>,
    cache: Option<Cache>,
    is_rescan: bool,
    terms: Terms,
    keys: KeySearch,
    _spooled: Option<NamedTempFile>,
}

/// The result of one upload.
struct Attempt<T> {
    response: Result<T, ClientError>,
    /// Whether the whole body was sent.
    is_complete: bool,
    hash: Option<ContentHash>,
    body_bytes: u64,
}

impl Session {
    /// Publishes the source. A retry never publishes over a version that followed an earlier, successful attempt.
    ///
    /// # Errors
    /// Fails if the source is unusable or changes while it is read, or if the server rejects it or stays unavailable.
    pub async fn push(&self, options: PushOptions) -> Result<PublishOut, PublishError> {
        self.push_with(options, MoreOptions::default()).await
    }

    /// Like [`Self::push`], with further options.
    ///
    /// # Errors
    /// Fails as [`Self::push`] does.
    #[doc(hidden)] // internal
    pub async fn push_with(&self, options: PushOptions, more: MoreOptions) -> Result<PublishOut, PublishError> {
        let prepared = self.prepare(options, more).await?;
        let readers = prepared.terms.readers.as_ref();
        let former_readers = match prepared.before.as_ref().filter(|_| readers.is_some()) {
            Some(before) => self.retry().run(async || self.client.readers(&before.id).await).await?,
            None => None,
        };
        let find_lost = async |hash| {
            let file = self.find_lost(&prepared.name, prepared.before.as_ref(), &prepared.source, hash).await?;
            Ok(file.map(|file| PublishOut { file, changed: true }))
        };
        match self.send(&prepared, find_lost).await {
            // Without a hash, the server has verified the chunks.
            Ok((published, hash)) if hash.is_none_or(|it| it.to_string() == published.file.content_hash) => {
                match readers {
                    Some(readers) => self.warn_without_readers(readers).await,
                    None => self.warn_about_keys(&prepared.keys, &prepared.name, Some(&published.file)).await,
                }
                former_readers.iter().zip(readers).for_each(|(before, now)| warn_about_former_readers(before, now));
                Ok(published)
            }
            Ok(_) => Err(PublishError::Corrupted),
            Err(PublishError::Client(ClientError::Rejected { status: StatusCode::PRECONDITION_FAILED, .. })) => {
                let latest = self.retry().run(async || self.client.named(&prepared.name).await).await?;
                Err(unexpected_version(&prepared, latest.map_or(0, |latest| latest.version)))
            }
            Err(error) => Err(error),
        }
    }

    /// Uploads the source like [`Self::push_with`], and returns its differences from the latest version instead of
    /// publishing it.
    ///
    /// # Errors
    /// Fails like [`Self::push`].
    #[doc(hidden)] // internal
    pub async fn preview(&self, options: PushOptions, more: MoreOptions) -> Result<(Name, DiffOut), PublishError> {
        let mut prepared = self.prepare(options, more).await?;
        let latest = prepared.before.as_ref().map_or(0, |latest| latest.version);
        if prepared.terms.if_version.is_some_and(|expected| expected != latest) {
            return Err(unexpected_version(&prepared, latest));
        }
        prepared.terms.is_dry_run = true;
        let (diff, _hash) = self.send(&prepared, async |_hash| Ok(None)).await?;
        match &prepared.terms.readers {
            Some(readers) => self.warn_without_readers(readers).await,
            None => self.warn_about_keys(&prepared.keys, &prepared.name, prepared.before.as_ref()).await,
        }
        Ok((prepared.name, diff))
    }

    async fn prepare(&self, options: PushOptions, more: MoreOptions) -> Result<Prepared, PublishError> {
        let MoreOptions { scan, is_immediate, is_rescan, message, if_version, readers } = more;
        let is_named = options.name.is_some();
        let name = options.name.clone().map_or_else(|| default_name(&options.path), Ok)?;
        let allow_kind_change = options.allow_kind_change;
        let (source, spooled) = spawn_blocking(move || prepare(options, scan)).await??;
        // This also reports a wrong URL or token before the upload.
        let before = self.retry().run(async || self.client.named(&name).await).await?;
        if let Some(before) = before.as_ref().filter(|_| !allow_kind_change) {
            refuse_kind_change(before, &source)?;
        }
        if is_named && before.is_none() && name.as_str().split('/').any(|segment| segment != segment.trim()) {
            return Err(PublishError::Refused(format!("the name \"{name}\" has stray spaces; remove them")));
        }
        for warning in source.warnings() {
            warn(&warning);
        }
        let cache = Cache::of(source.contents().root()).filter(|_| spooled.is_none());
        let terms = Terms { is_immediate, is_dry_run: false, message, if_version, readers };
        Ok(Prepared { name, source, before, cache, is_rescan, terms, keys: KeySearch::default(), _spooled: spooled })
    }

    /// Uploads until the server responds or `find_lost` has a result. Also returns the content's hash, if it was computed.
    async fn send<T: DeserializeOwned>(
        &self,
        Prepared { name, source, cache, is_rescan, terms, keys, .. }: &Prepared,
        find_lost: impl AsyncFn(Option<ContentHash>) -> Result<Option<T>, PublishError>,
    ) -> Result<(T, Option<ContentHash>), PublishError> {
        let mut retry = self.retry();
        let mut most_known = 0;
        let mut may_refer = true;
        let mut may_extend = true;
        let mut sent_bytes = 0;
        loop {
            let known = match source.size_bytes() {
                ..MIN_DELTA_BYTES => None,
                _ => Some(self.retry().run(async || self.client.known_chunks(name).await).await?),
            };
            let known = known.map(|known| KnownChunks {
                hashes: if may_refer { known.hashes } else { Vec::new() },
                is_extended: may_extend && known.is_extended,
                is_prefetched: may_extend && known.is_prefetched && !terms.is_dry_run,
            });
            let count = known.as_ref().map_or(0, |known| known.hashes.len());
            let is_extended = known.as_ref().is_some_and(|known| known.is_extended);
            // An upload that has advanced gets a new budget.
            if count > most_known {
                retry = self.retry();
                most_known = count;
            }
            let delta = match known {
                Some(known) => Some(plan_delta(source, known, cache.clone(), *is_rescan, keys.clone()).await?),
                None => None,
            };
            let Attempt { response, is_complete, hash, body_bytes } =
                self.upload(name, source, delta, terms, keys).await?;
            sent_bytes += body_bytes;
            match response {
                // The chunks are gone, for example because of a concurrent push.
                Err(ClientError::Rejected { status: StatusCode::CONFLICT, .. }) if count > 0 => may_refer = false,
                // An older host behind the same address has answered, or the cache was wrong.
                Err(ClientError::Rejected { status: StatusCode::BAD_REQUEST, .. }) if is_extended => may_extend = false,
                Ok(response) if is_complete => {
                    report_sent(sent_bytes, source.size_bytes());
                    return Ok((response, hash));
                }
                Ok(_) => return Err(PublishError::Corrupted),
                Err(error) => retry.pause(error).await?,
            }
            if is_complete && let Some(found) = find_lost(hash).await? {
                return Ok((found, hash));
            }
        }
    }

    /// Finds the version that an attempt has published although its response was lost.
    async fn find_lost(
        &self,
        name: &Name,
        before: Option<&FileOut>,
        source: &Arc<Source>,
        hash: Option<ContentHash>,
    ) -> Result<Option<FileOut>, PublishError> {
        let latest = self.retry().run(async || self.client.named(name).await).await?;
        if latest.as_ref().map(|it| (&it.id, it.version)) == before.map(|it| (&it.id, it.version)) {
            return Ok(None);
        }
        let source = Arc::clone(source);
        let hash = spawn_blocking(move || hash.map_or_else(|| body::hash(&source), Ok)).await?;
        Ok(self.find_since(name, before, &hash.map_err(PublishError::Source)?.to_string()).await?)
    }

    async fn upload<T: DeserializeOwned>(
        &self,
        name: &Name,
        source: &Arc<Source>,
        delta: Option<Delta>,
        terms: &Terms,
        keys: &KeySearch,
    ) -> Result<Attempt<T>, PublishError> {
        let total = source.size_bytes();
        let length = delta.is_none().then_some(total);
        let refers = delta.as_ref().is_some_and(|delta| !delta.known.hashes.is_empty());
        let copy_time = Duration::from_secs(if refers { total / MIN_COPY_BYTES_PER_S } else { 0 });
        let Upload { body, mut sent, reader, guard } = body::start(Arc::clone(source), delta, keys.clone());
        let mut request = pin!(self.client.put(name, body, length, terms));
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
            Ok(hash) => Ok(Attempt { response, is_complete: true, hash, body_bytes }),
            Err(TreeError::Output(_)) => Ok(Attempt { response, is_complete: false, hash: None, body_bytes }),
            Err(error) => Err(PublishError::Source(error)),
        }
    }
}

/// Runs before the request, because hashing a large source takes longer than a server waits for a body.
async fn plan_delta(
    source: &Arc<Source>,
    known: KnownChunks,
    cache: Option<Cache>,
    is_rescan: bool,
    keys: KeySearch,
) -> Result<Delta, PublishError> {
    let source = Arc::clone(source);
    let runtime = Handle::current();
    let plan = move || Delta::plan(&source, &runtime, known, cache, is_rescan, keys);
    spawn_blocking(plan).await?.map_err(PublishError::Source)
}

/// `latest` is 0 if the name does not exist.
fn unexpected_version(Prepared { name, terms, .. }: &Prepared, latest: u64) -> PublishError {
    let problem = match terms.if_version.unwrap_or_default() {
        expected if expected == latest => "has an open staged rollout of other content".to_owned(),
        expected if latest == 0 => format!("does not exist, but v{expected} was expected"),
        0 => format!("already exists, at v{latest}"),
        expected => format!("is at v{latest}, not v{expected}"),
    };
    PublishError::Refused(format!("{name} {problem}; nothing was published"))
}

/// Small content is sent as it is, which needs no report.
fn report_sent(sent_bytes: u64, size_bytes: u64) {
    if size_bytes >= MIN_DELTA_BYTES {
        // Standard error may be closed.
        drop(writeln!(io::stderr(), "sent {} for {} of content", bytes(sent_bytes), bytes(size_bytes)));
    }
}

/// A deployment would swap its symlink to the other kind, which a service rarely survives.
fn refuse_kind_change(latest: &FileOut, source: &Source) -> Result<(), PublishError> {
    let (old, new) = match (latest.content_type == MEDIA_TYPE, source.is_directory()) {
        (true, false) => ("directory", "file"),
        (false, true) => ("file", "directory"),
        (true, true) | (false, false) => return Ok(()),
    };
    let name = &latest.filename;
    Err(PublishError::Refused(format!("{name} is a {old}; pass --allow-kind-change to replace it with a {new}")))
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
fn prepare(options: PushOptions, scan: ScanOptions) -> Result<(Arc<Source>, Option<NamedTempFile>), PublishError> {
    let PushOptions { path, excludes, allow_empty, .. } = options;
    let state =
        if excludes.is_empty() && scan.exclude_from.is_empty() { "is empty" } else { "is empty after --exclude" };
    let spooled = match &path {
        path if path == Path::new(STDIO) => Some(spool(io::stdin())?),
        path if is_stream(path) => Some(spool(File::open(path).map_err(TreeError::io("read", path))?)?),
        path if path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) => {
            return Err(PublishError::Refused(format!("{} is a device or socket, not a file", path.display())));
        }
        _ => None,
    };
    let source = Source::scan_with(spooled.as_ref().map_or(&path, NamedTempFile::path), excludes, scan);
    let source = source.map_err(PublishError::Source)?;
    if !allow_empty && source.entries().unwrap_or(source.size_bytes()) == 0 {
        let what = if path == Path::new(STDIO) { "standard input".to_owned() } else { path.display().to_string() };
        return Err(PublishError::Refused(format!("{what} {state}; pass --allow-empty to publish it anyway")));
    }
    Ok((Arc::new(source), spooled))
}

fn spool(mut input: impl Read) -> Result<NamedTempFile, TreeError> {
    let copied = NamedTempFile::new().and_then(|mut file| io::copy(&mut input, &mut file).map(|_bytes| file));
    copied.map_err(TreeError::io("copy the input to", &std::env::temp_dir()))
}
