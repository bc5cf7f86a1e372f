-- The catalogue and the outbox. Times are Unix milliseconds; IDs and hashes use the API's text form.
-- This creates a new catalogue at schema version 2. Every change here also needs a migration in schema.rs.

-- Key-value state of this host, such as the broker queues it has used.
CREATE TABLE meta (
    key TEXT PRIMARY KEY,
    value TEXT NOT NULL
) STRICT, WITHOUT ROWID;

-- Each file and its latest version number. Deleted files remain as tombstones.
CREATE TABLE files (
    id TEXT PRIMARY KEY,
    owner TEXT NOT NULL,
    version INTEGER NOT NULL,
    deleted INTEGER NOT NULL DEFAULT 0,
    created_ms INTEGER NOT NULL
) STRICT;
CREATE INDEX files_by_owner ON files (owner, id) WHERE deleted = 0;

-- Every version of every file. `content` is NULL for tombstones, pruned versions and versions of deleted files.
CREATE TABLE versions (
    file TEXT NOT NULL REFERENCES files (id),
    version INTEGER NOT NULL,
    stamp INTEGER NOT NULL,
    name TEXT NOT NULL,
    content_type TEXT NOT NULL,
    size_bytes INTEGER NOT NULL,
    content TEXT,
    sha256 BLOB,
    stored_ms INTEGER NOT NULL,
    manifest TEXT,
    PRIMARY KEY (file, version)
) STRICT, WITHOUT ROWID;
CREATE INDEX versions_by_content ON versions (content) WHERE content IS NOT NULL;
CREATE INDEX versions_by_stamp ON versions (stamp);
CREATE INDEX versions_uncut ON versions (content) WHERE content IS NOT NULL AND manifest IS NULL;

CREATE TABLE shares (
    id TEXT PRIMARY KEY,
    file TEXT NOT NULL REFERENCES files (id),
    target TEXT NOT NULL,
    created_ms INTEGER NOT NULL,
    UNIQUE (file, target)
) STRICT;
CREATE INDEX shares_by_target ON shares (target, file);

-- Blobs pending deletion, and when each was scheduled.
CREATE TABLE forgotten (
    content TEXT PRIMARY KEY,
    at_ms INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- Idempotency keys of uploads, so that a retry returns the original result. Bounded in age and number.
CREATE TABLE idempotency (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    user TEXT NOT NULL,
    key TEXT NOT NULL,
    fingerprint BLOB NOT NULL,
    file TEXT NOT NULL REFERENCES files (id),
    created_ms INTEGER NOT NULL,
    UNIQUE (user, key)
) STRICT;
CREATE INDEX idempotency_by_age ON idempotency (created_ms);

-- Events for the broker, inserted in the same transaction as their change and deleted once confirmed.
CREATE TABLE outbox (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    message_id TEXT NOT NULL UNIQUE,
    event TEXT NOT NULL,
    created_ms INTEGER NOT NULL,
    dead_reason TEXT
) STRICT;
CREATE INDEX outbox_pending ON outbox (seq) WHERE dead_reason IS NULL;
CREATE INDEX outbox_dead ON outbox (seq) WHERE dead_reason IS NOT NULL;
