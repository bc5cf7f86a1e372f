//! The background work of a host that shares its catalogue: heartbeats, the change log, garbage collection and the cache.

use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::log_throttle::LogThrottle;
use grapevine_base::timers::scaled;
use grapevine_blob::damage::BlobFault;
use grapevine_sqlite::DbError;
use shared::ids::{ContentHash, FileId, Version};
use shared::wire::condition::Condition;
use shared::wire::event::Event;
use shared::wire::overview::Overview;
use shared::wire::queue::ChangeKind;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use crate::sql::{Sql, json_list, params};
use crate::store::bad_blobs::BadBlob;
use crate::store::commit::idempotency;
use crate::store::error::StoreError;
use crate::store::host::Host;
use crate::store::multi_host::change_log;
use crate::store::{Store, metadata, outbox};

/// Pause between heartbeats, and between checks of an unavailable bucket.
const HEARTBEAT_PAUSE: Duration = Duration::from_millis(500);
/// How long the database must have been reachable before this host ends others' leases, which they could not renew.
const RENEWAL_GRACE: Duration = Duration::from_secs(10);
/// Pause between checks of an available bucket. Providers charge for requests.
const BUCKET_CHECK_PAUSE: Duration = Duration::from_secs(5);
const FOLLOW_PAUSE: Duration = Duration::from_millis(200);
const COLLECT_PAUSE: Duration = Duration::from_secs(1);
const PRUNE_PAUSE: Duration = Duration::from_secs(10);
/// Time for the origin peer to synchronise after a start, before the changes that it lacks are republished.
const SYNC_GRACE: Duration = Duration::from_secs(10);
const SCAN_BATCH_SIZE: u16 = 5000;

/// Why the database and the bucket are unavailable, if they are.
type Outages = [Option<String>; 2];

impl Store {
    /// Runs for ever if the catalogue is shared.
    pub(in crate::store) async fn maintain_host(&self) {
        let Some(host) = &self.inner.host else { return };
        let outages = watch::Sender::default();
        let takeover = watch::Sender::new(Some(Instant::now() + scaled(SYNC_GRACE)));
        tokio::join!(
            self.keep_lease(host, &outages, &takeover),
            self.watch_bucket(host, &outages),
            self.follow_changes(host, &takeover),
            collect_garbage(host),
            prune(host),
            self.tend_cache(host),
        );
    }

    async fn keep_lease(
        &self,
        host: &Host,
        outages: &watch::Sender<Outages>,
        takeover: &watch::Sender<Option<Instant>>,
    ) {
        let mut connected_at = Instant::now();
        loop {
            sleep(HEARTBEAT_PAUSE).await;
            let began = Instant::now();
            let beat = host.heartbeat(connected_at.elapsed() >= scaled(RENEWAL_GRACE)).await;
            // A slow heartbeat means that the database hung, for the other hosts too.
            if beat.is_err() || began.elapsed() > RENEWAL_GRACE / 4 {
                connected_at = Instant::now();
            }
            if matches!(beat, Ok(true)) {
                takeover.send_replace(Some(Instant::now()));
            }
            outages.send_modify(|[database, _]| *database = beat.err().map(|error| explain(&error)));
            self.report_outages(&outages.borrow());
        }
    }

    async fn watch_bucket(&self, host: &Host, outages: &watch::Sender<Outages>) {
        loop {
            let outage = match host.installation.bucket_id().await {
                Ok(Some(_)) => None,
                Ok(None) => Some("the bucket or its `installation` object was deleted".to_owned()),
                Err(error) => Some(explain(&error)),
            };
            let pause = if outage.is_some() { HEARTBEAT_PAUSE } else { BUCKET_CHECK_PAUSE };
            outages.send_modify(|[_, bucket]| *bucket = outage);
            self.report_outages(&outages.borrow());
            sleep(pause).await;
        }
    }

    /// Logs only the start of an outage, not every change of its error.
    fn report_outages(&self, outages: &Outages) {
        let (hub, reasons) = (&self.inner.hub, outages.iter().flatten().cloned().collect::<Vec<_>>());
        let detail = format!("{}. Requests that need it fail with 503 until it returns", reasons.join("; "));
        if reasons.is_empty() {
            hub.clear(Condition::StorageUnavailable);
        } else if hub.is_active(Condition::StorageUnavailable) {
            hub.begin(Condition::StorageUnavailable, detail);
        } else {
            hub.raise(Condition::StorageUnavailable, detail);
        }
    }

    /// Announces other hosts' changes, and republishes the undelivered ones at the time in `takeover`.
    async fn follow_changes(&self, host: &Host, takeover: &watch::Sender<Option<Instant>>) {
        let mut snapshot = None;
        loop {
            if let Err(error) = self.follow_once(host, &mut snapshot, takeover).await {
                // The heartbeat reports outages.
                debug!(error = &error as &dyn std::error::Error, "failed to follow the change log");
            }
            let arrived = host.deliveries().take_arrived();
            for (file, version) in arrived {
                self.announce_delivery(file, version);
            }
            sleep(FOLLOW_PAUSE).await;
        }
    }

    async fn follow_once(
        &self,
        host: &Host,
        snapshot: &mut Option<String>,
        takeover: &watch::Sender<Option<Instant>>,
    ) -> Result<(), StoreError> {
        let (db, due) = (&host.installation.db, takeover.borrow().filter(|at| *at <= Instant::now()));
        if let Some((previous, run)) = snapshot.clone().zip(Some(db.run())) {
            let (now, changes) = db.query(move |sql| change_log::since(sql, &previous, &run)).await?;
            *snapshot = Some(now);
            for change in changes {
                self.inner.announce(change);
            }
        } else {
            let (now, changes) = db.query(change_log::retained).await?;
            *snapshot = Some(now);
            let (mut deliveries, changes) = (host.deliveries(), changes.into_iter());
            for logged in changes.filter(|logged| logged.change != ChangeKind::Shared) {
                deliveries.expect(logged.file, logged.version);
            }
        }
        if due.is_some() {
            // The relays deliver what is still in the outbox.
            let queued = db.query(outbox::queued_versions).await?;
            let files = host.deliveries().awaited_files(&queued);
            self.republish_files(&files).await?;
            takeover.send_modify(|at| *at = at.filter(|at| Some(*at) != due));
            if !files.is_empty() {
                info!("[Store] republished {} change(s) that had not reached this host", files.len());
            }
        }
        Ok(())
    }

    /// Reports a delivery that this host's bridge has not reported, because another host's made it.
    fn announce_delivery(&self, file: FileId, version: Version) {
        let pending = |overview: &Overview| {
            let view = overview.files.get(&file)?;
            let is_pending = if view.version == version { view.undelivered() > view.earlier } else { view.earlier > 0 };
            let origin = overview.peers.get(&self.node()).filter(|_| is_pending)?;
            Some((origin.addr, view.published_ms.is_some()))
        };
        let Some((entry, is_published)) = self.inner.hub.read(pending) else { return };
        if !is_published {
            self.inner.hub.emit(Event::FilePublished { file: file.clone(), version, owner: None });
        }
        self.inner.hub.emit(Event::FileForwarded { file, version, entry, owner: None });
    }

    /// Evicts cached blobs, and keeps the list of bad blobs in step with the downloads.
    async fn tend_cache(&self, host: &Host) {
        loop {
            sleep(COLLECT_PAUSE).await;
            host.cache.evict().await;
            let mut faults = Vec::new();
            for (content, fault) in host.cache.take_findings() {
                match fault {
                    Some(fault) => faults.push((content, fault)),
                    None => self.inner.bad_blobs.gone(content),
                }
            }
            if let Err(error) = self.report_faults(faults).await {
                debug!(error = &error as &dyn std::error::Error, "failed to look up the files of a bad blob");
            }
        }
    }

    /// Records the faults of those blobs that a version references.
    async fn report_faults(&self, faults: Vec<(ContentHash, BlobFault)>) -> Result<(), DbError> {
        if faults.is_empty() {
            return Ok(());
        }
        let describe = move |sql: &dyn Sql| {
            let bad = |(content, fault)| {
                Ok(BadBlob { content, fault, files: metadata::references(sql, content)?.join(", ") })
            };
            faults.into_iter().map(bad).collect::<Result<Vec<_>, DbError>>()
        };
        self.inner.bad_blobs.found(self.db.read(describe).await?, |bad| !bad.files.is_empty());
        Ok(())
    }

    /// Finds the referenced blobs that have no object, and forgets the cached and bad blobs that have no reference.
    pub(in crate::store) async fn scan_objects(&self) -> Result<(), StoreError> {
        let Some(host) = &self.inner.host else { return Ok(()) };
        for batch in [host.cache.hashes(), self.bad_contents()].concat().chunks(SCAN_BATCH_SIZE.into()) {
            let list = json_list(batch);
            let select = "SELECT hash FROM json_array_elements_text(?1::text::json) AS hash
                          WHERE (SELECT true FROM versions WHERE content = hash LIMIT 1) IS NULL";
            let unused = self.db.read(move |sql| sql.all(select, params![list], |row| row.parsed(0))).await?;
            for content in &unused {
                self.inner.bad_blobs.gone(*content);
            }
            host.cache.discard_all(unused).await;
        }
        let mut after = String::new();
        loop {
            let select = "SELECT content, (SELECT false FROM objects WHERE content = v.content) IS NULL FROM (
                              SELECT content FROM versions WHERE content > ?1 ORDER BY content LIMIT ?2) v";
            let page = move |sql: &dyn Sql| {
                sql.all(select, params![after, SCAN_BATCH_SIZE], |row| Ok((row.parsed(0)?, row.get(1)?)))
            };
            let mut blobs: Vec<(ContentHash, bool)> = self.db.read(page).await?;
            blobs.dedup();
            let Some((last, _)) = blobs.last() else { return Ok(()) };
            after = last.to_string();
            let missing = blobs.into_iter().filter(|(_, is_missing)| *is_missing);
            self.report_faults(missing.map(|(content, _)| (content, BlobFault::Missing)).collect()).await?;
        }
    }
}

async fn collect_garbage(host: &Host) {
    let mut failures = LogThrottle::default();
    loop {
        match host.objects.collect().await {
            Ok(true) => continue,
            Ok(false) => drop(failures.over(Instant::now())),
            Err(error) => {
                if let Some(line) = failures.failed(&explain(&error), Instant::now()) {
                    warn!("[Store] failed to delete unreferenced objects: {line}");
                }
            }
        }
        sleep(COLLECT_PAUSE).await;
    }
}

async fn prune(host: &Host) {
    loop {
        sleep(PRUNE_PAUSE).await;
        let pruned =
            host.installation.db.write(|sql| change_log::prune(sql).and(idempotency::evict_expired(sql))).await;
        if let Err(error) = pruned {
            debug!(error = &error as &dyn std::error::Error, "failed to prune the change log");
        }
    }
}
