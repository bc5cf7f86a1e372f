//! Connects commands to PostgreSQL and S3, and runs `grapevine migrate`.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grapevine_base::shutdown::Tasks;
use grapevine_base::text::unquote;
use grapevine_net::pki::Cluster;
use grapevine_storage::accounts::AccountRegistry;
use grapevine_storage::blobs::bucket::Bucket;
use grapevine_storage::database::{Pool, SharedDb};
use grapevine_storage::installation::{Installation, link};
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::migration::{self, Migrated, MigrationError};
use grapevine_storage::store::multi_host::{self, SharedConfig};
use grapevine_storage::store::startup::CATALOGUE_FILE;
use shared::format::counted;
use shared::ids::ClusterName;
use tracing::info;

use crate::args::shared_storage::{Migrate, SecretUrl, SharedStorageFlags, StorageUrls};
use crate::commands::BadInput;
use crate::commands::data_dir::lock;
use crate::output::Output;

/// Interval at which open event streams notice a token that another host has revoked.
const ACCOUNTS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Shared storage that a server may join.
pub(super) struct Checked {
    pub(super) config: SharedConfig,
    pub(super) database_url: String,
    pub(super) has_accounts: bool,
}

/// Checks that the flags, the data directory and the shared storage, if any, belong together. Changes nothing.
pub(super) async fn check(
    flags: &SharedStorageFlags,
    data_dir: &Path,
    cluster: &Cluster,
) -> anyhow::Result<Option<Checked>> {
    let Some((installation, database_url)) = connect(&flags.urls)? else {
        return Ok(refuse_linked(data_dir, "pass --database-url and --blob-url").map(|()| None)?);
    };
    let has_worked =
        link::read(data_dir).map_err(BadInput::from)?.is_some_and(|link| link.database_url == database_url);
    let contents = multi_host::check(data_dir, &installation).await.map_err(|error| classify(error, has_worked))?;
    contents.check_cluster(enrolled_in(cluster)).map_err(BadInput::from)?;
    let config = SharedConfig { installation, cache_bytes: flags.cache_bytes, retention: flags.blob_retention };
    Ok(Some(Checked { config, database_url, has_accounts: contents.has_accounts }))
}

/// Records the cluster of an enrolled host, so that hosts outside it are refused.
pub(super) async fn record_cluster(store: &Store, cluster: &Cluster) -> Result<(), StoreError> {
    match enrolled_in(cluster) {
        Some(name) => store.record_cluster(name.clone()).await,
        None => Ok(()),
    }
}

fn enrolled_in(cluster: &Cluster) -> Option<&ClusterName> {
    cluster.role().map(|_| cluster.name())
}

/// Refuses a data directory whose files are in shared storage. Any catalogue in it is out of date.
pub(super) fn refuse_linked(data_dir: &Path, remedy: &'static str) -> Result<(), BadInput> {
    link::read(data_dir)?.map_or(Ok(()), |_link| Err(BadInput::Linked(data_dir.join(link::FILE), remedy)))
}

/// Opens a server's accounts. Keeps shared ones current, for connections that send no further requests.
pub(super) async fn follow_accounts(data_dir: &Path, store: &Store, tasks: &Tasks) -> anyhow::Result<AccountRegistry> {
    let Some(db) = store.shared_db() else { return Ok(AccountRegistry::at(data_dir)) };
    let accounts = AccountRegistry::shared(data_dir, db.clone()).await?;
    let registry = accounts.clone();
    tasks.spawn(tasks.token().clone().run_until_cancelled_owned(async move {
        loop {
            tokio::time::sleep(ACCOUNTS_INTERVAL).await;
            // The registry denies access after a failure, and the store reports the outage.
            drop(registry.refresh().await);
        }
    }));
    Ok(accounts)
}

/// Opens the accounts of the server in `data_dir`, wherever it stores them. `GRAPEVINE_DATABASE_URL` overrides the URL
/// of the last start, because the database may have moved since.
pub(super) async fn accounts(data_dir: &Path) -> anyhow::Result<AccountRegistry> {
    let configured = database_variable();
    let link = link::read(data_dir).map_err(BadInput::from)?;
    let Some(url) = configured.as_deref().or(link.as_ref().map(|link| link.database_url.as_str())) else {
        return Ok(AccountRegistry::at(data_dir));
    };
    let db = SharedDb::new(pool(url)?);
    match multi_host::is_member(data_dir, &db).await {
        Ok(true) => Ok(AccountRegistry::shared(data_dir, db).await?),
        Ok(false) => Ok(AccountRegistry::at(data_dir)),
        Err(error) => Err(classify(error, true)),
    }
}

pub(super) fn database_variable() -> Option<String> {
    let variable = std::env::var("GRAPEVINE_DATABASE_URL").ok()?;
    Some(unquote(&variable).to_owned()).filter(|url| !url.is_empty())
}

/// Treats a refusal as bad input. So is an outage, unless the settings have worked before.
fn classify(error: StoreError, has_worked: bool) -> anyhow::Error {
    match error {
        // A service manager restarts the server after a runtime failure.
        StoreError::Setup(error) if has_worked && error.is_outage() => error.into(),
        StoreError::Setup(error) => BadInput::from(error).into(),
        error => error.into(),
    }
}

pub(super) async fn migrate(Migrate { data_dir, urls }: Migrate) -> anyhow::Result<()> {
    let missing = || BadInput::Backend("migrate requires --database-url and --blob-url".into());
    let (installation, _url) = connect(&urls)?.ok_or_else(missing)?;
    if !data_dir.join(CATALOGUE_FILE).exists() {
        return Err(BadInput::Migration(MigrationError::NoSource(data_dir)).into());
    }
    let _lock = lock(&data_dir)?;
    let mut reported_at = Instant::now();
    let progress = |done: Migrated| {
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            info!("copied and verified {}", counted(done.blobs, "blob"));
        }
    };
    let Migrated { files, blobs, uploaded, users } = match migration::run(&data_dir, &installation, progress).await {
        Err(error) if error.is_refusal() => return Err(BadInput::Migration(error).into()),
        migrated => migrated?,
    };
    let (files, blobs, users) = (counted(files, "file"), counted(blobs, "blob"), counted(users as u64, "user"));
    let mut out = Output::default();
    writeln!(out, "Migrated {files}, {blobs} ({uploaded} uploaded by this run) and {users}.")?;
    Ok(writeln!(out, "Start `grapevine serve` with the same --data-dir, --database-url and --blob-url.")?)
}

/// Returns the installation and its database URL, or `None` for embedded storage.
fn connect(urls: &StorageUrls) -> Result<Option<(Installation, String)>, BadInput> {
    let (Some(SecretUrl(database)), Some(SecretUrl(blobs))) = (&urls.database_url, &urls.blob_url) else {
        return Ok(None);
    };
    Ok(Some((Installation::new(pool(database)?, bucket(blobs)?), database.clone())))
}

#[cfg(feature = "multi-host")]
fn pool(url: &str) -> Result<Arc<dyn Pool>, BadInput> {
    Ok(Arc::new(grapevine_backends::postgres::Postgres::new(url).map_err(|error| BadInput::Backend(error.into()))?))
}

#[cfg(feature = "multi-host")]
fn bucket(url: &str) -> Result<Arc<dyn Bucket>, BadInput> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    Ok(Arc::new(grapevine_backends::s3::S3::new(url, variables).map_err(|error| BadInput::Backend(error.into()))?))
}

#[cfg(not(feature = "multi-host"))]
fn pool(_url: &str) -> Result<Arc<dyn Pool>, BadInput> {
    Err(BadInput::Backend("this build lacks PostgreSQL support; use `make build` instead of `make run`".into()))
}

#[cfg(not(feature = "multi-host"))]
fn bucket(_url: &str) -> Result<Arc<dyn Bucket>, BadInput> {
    Err(BadInput::Backend("this build lacks S3 support; use `make build` instead of `make run`".into()))
}
