//! Pairs a PostgreSQL database with a bucket. Both carry the same random ID, so that a host never mixes up two
//! installations, and never mistakes an empty database for its own.

pub mod link;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use grapevine_blob::error::BlobError;
use grapevine_sqlite::DbError;
use shared::ids::ClusterName;
use tokio::sync::OnceCell;
use uuid::Uuid;

use crate::blobs::bucket::Bucket;
use crate::database::{Pool, SharedDb, documents};
use crate::sql::{Sql, params};

/// Key of the object that holds the installation's ID.
pub(crate) const ID_OBJECT: &str = "installation";
/// Prefix of the key of an object that is written and deleted to check permissions.
const PROBE_OBJECT: &str = "write-test";
/// Migrations, indexed by the schema version they start from.
const MIGRATIONS: [&str; 2] = [include_str!("installation/schema.sql"), include_str!("installation/to_2.sql")];
/// Scripts that add tables which older hosts ignore, each with the last table that it creates. Running one again would
/// lock tables that those hosts are using.
const ADDITIONS: [(&str, &str); 4] = [
    (include_str!("installation/additions.sql"), "readers"),
    (include_str!("installation/idempotency_outcomes.sql"), "idempotency_outcomes"),
    (include_str!("installation/turns.sql"), "failures"),
    (include_str!("installation/operations.sql"), "operation_subjects"),
];
/// The oldest server with 64-bit transaction IDs and Unicode normalisation, as `server_version_num`.
const MIN_SERVER_VERSION: i64 = 130_000;
/// Key in `meta` that exists while `grapevine migrate` is incomplete.
pub(crate) const MIGRATING: &str = "migrating_from";
/// Key in `meta` for the cluster of the hosts.
pub(crate) const CLUSTER: &str = "hosts_cluster";

/// A reason to refuse a database, bucket or data directory.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("failed to use the database (--database-url)")]
    Database(#[from] DbError),
    #[error("failed to use the bucket (--blob-url)")]
    Bucket(#[from] BlobError),
    #[error("the database must run on PostgreSQL 13 or later and use the encoding UTF8")]
    Unsupported,
    #[error(
        "the database was written by a newer grapevine (schema version {0}; this build supports up to {known}); run \
         the newer release", known = MIGRATIONS.len()
    )]
    Newer(usize),
    #[error("the bucket belongs to another installation; give each database its own --blob-url prefix")]
    ForeignBucket,
    #[error("the bucket lacks this database's objects; use the same --blob-url as the other hosts")]
    WrongBucket,
    #[error(
        "the data directory belongs to another database; correct --database-url or, to leave that installation, \
         delete {}", .0.display()
    )]
    ForeignDirectory(PathBuf),
    #[error("a migration into the database is incomplete; run `grapevine migrate` again")]
    Migrating,
    #[error(
        "{} has files or other changes that the database lacks; copy them to an empty database with `grapevine migrate`, or use \
         another --data-dir", .0.display()
    )]
    NotMigrated(PathBuf),
    #[error(
        "the other hosts are members of the cluster {0}; join it with an invitation from `grapevine cluster invite --role api`"
    )]
    OtherCluster(String),
    #[error("failed to access {}", .0.display())]
    File(PathBuf, #[source] std::io::Error),
}

impl SetupError {
    /// Returns whether the same settings may work later.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Database(DbError::Unavailable(_)) | Self::Bucket(BlobError::Unavailable(_)))
    }
}

/// The database and bucket that several hosts share. Clones share state.
#[derive(Debug, Clone)]
pub struct Installation {
    pub(crate) db: SharedDb,
    pub(crate) bucket: Arc<dyn Bucket>,
    is_writable: Arc<OnceCell<()>>,
}

/// What an installation contains. Empty before the first start.
#[derive(Debug, Default)]
pub struct Contents {
    pub(crate) meta: BTreeMap<String, String>,
    pub has_accounts: bool,
}

impl Contents {
    pub(crate) fn id(&self) -> Option<&str> {
        self.meta.get("installation").map(String::as_str)
    }

    /// Checks that a host that is enrolled in `cluster`, if any, can reach the other hosts' peers.
    ///
    /// # Errors
    /// Fails if the other hosts are enrolled in another cluster.
    pub fn check_cluster(&self, cluster: Option<&ClusterName>) -> Result<(), SetupError> {
        let other = self.meta.get(CLUSTER).filter(|name| cluster.is_none_or(|own| own.to_string() != **name));
        other.map_or(Ok(()), |name| Err(SetupError::OtherCluster(name.clone())))
    }

    fn schema_version(&self) -> usize {
        self.meta.get("schema").map_or(0, |version| version.parse().unwrap_or(usize::MAX))
    }
}

impl Installation {
    pub fn new(pool: Arc<dyn Pool>, bucket: Arc<dyn Bucket>) -> Self {
        Self { db: SharedDb::new(pool), bucket, is_writable: Arc::default() }
    }

    /// Checks that the database and the bucket are usable and belong together. Changes nothing.
    ///
    /// # Errors
    /// Fails if either is unreachable or unsuitable.
    pub(crate) async fn inspect(&self) -> Result<Contents, SetupError> {
        let contents = self.check_pairing().await?;
        // Some stores allow one write per second to a key.
        let probe = async {
            let key = format!("{PROBE_OBJECT}-{}", Uuid::new_v4().simple());
            self.bucket.put(&key, PROBE_OBJECT.into()).await?;
            self.bucket.delete(&key).await
        };
        self.is_writable.get_or_try_init(|| probe).await?;
        Ok(contents)
    }

    async fn check_pairing(&self) -> Result<Contents, SetupError> {
        let before = self.db.query(read_contents).await?;
        self.bucket.check().await?;
        let Some(id) = self.bucket_id().await? else {
            return if before.meta.contains_key("bucket") { Err(SetupError::WrongBucket) } else { Ok(before) };
        };
        // Another host may have initialised both in the meantime.
        let contents = self.db.query(read_contents).await?;
        if contents.id() == Some(&id) { Ok(contents) } else { Err(SetupError::ForeignBucket) }
    }

    /// Creates or migrates the schema, claims the bucket, and returns the installation's ID.
    pub(crate) async fn prepare(&self) -> Result<String, SetupError> {
        self.inspect().await?;
        let id = self.db.write(migrate).await?;
        if self.bucket_id().await?.is_none() {
            self.bucket.put(ID_OBJECT, id.clone().into()).await?;
        }
        if self.bucket_id().await?.as_ref() != Some(&id) {
            return Err(SetupError::ForeignBucket);
        }
        self.db.write(|sql| set_meta(sql, "bucket", "claimed")).await?;
        Ok(id)
    }

    pub(crate) async fn bucket_id(&self) -> Result<Option<String>, BlobError> {
        let Some(mut object) = self.bucket.get(ID_OBJECT).await? else { return Ok(None) };
        let mut id = Vec::new();
        // Another program's object with this name may be large.
        while id.len() <= uuid::fmt::Hyphenated::LENGTH
            && let Some(piece) = object.body.try_next().await?
        {
            id.extend_from_slice(&piece);
        }
        Ok(Some(String::from_utf8_lossy(&id).into_owned()))
    }
}

pub(crate) fn set_meta(sql: &dyn Sql, key: &str, value: &str) -> Result<(), DbError> {
    let upsert = "INSERT INTO meta (key, value) VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET value = ?2";
    sql.submit(upsert, params![key, value])
}

pub(crate) fn read_contents(sql: &dyn Sql) -> Result<Contents, SetupError> {
    let is_supported = "SELECT current_setting('server_version_num')::bigint >= ?1 AND getdatabaseencoding() = 'UTF8'";
    if !sql.scalar(is_supported, params![MIN_SERVER_VERSION])? {
        return Err(SetupError::Unsupported);
    }
    if !has_table(sql, "meta")? {
        return Ok(Contents::default());
    }
    let meta = sql.all("SELECT key, value FROM meta", &[], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let mut contents = Contents { meta: meta.into_iter().collect(), has_accounts: false };
    if contents.schema_version() > MIGRATIONS.len() {
        return Err(SetupError::Newer(contents.schema_version()));
    }
    let exists = "SELECT EXISTS (SELECT FROM documents WHERE name = ?1)";
    contents.has_accounts = sql.scalar(exists, params![documents::ACCOUNTS])?;
    Ok(contents)
}

/// Unlike `to_regclass`, a query of the catalogue sees a table that was created while this transaction waited.
fn has_table(sql: &dyn Sql, name: &str) -> Result<bool, DbError> {
    let exists = "SELECT EXISTS (SELECT FROM pg_tables WHERE schemaname = current_schema() AND tablename = ?1::text)";
    sql.scalar(exists, params![name])
}

fn migrate(sql: &dyn Sql) -> Result<String, SetupError> {
    sql.lock(format_args!("schema"))?;
    let contents = read_contents(sql)?;
    MIGRATIONS.iter().skip(contents.schema_version()).try_for_each(|migration| sql.script(migration))?;
    for (script, table) in ADDITIONS {
        if !has_table(sql, table)? {
            sql.script(script)?;
        }
    }
    let id = contents.id().map_or_else(|| Uuid::new_v4().to_string(), str::to_owned);
    set_meta(sql, "schema", &MIGRATIONS.len().to_string())?;
    set_meta(sql, "installation", &id)?;
    Ok(id)
}
