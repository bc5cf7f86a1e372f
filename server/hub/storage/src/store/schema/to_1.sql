-- Migration from version 0 to 1: adds the tables and indexes that may be missing. Do not change.

-- Blobs pending deletion, and when each was scheduled.
CREATE TABLE IF NOT EXISTS forgotten (
    content TEXT PRIMARY KEY,
    at_ms INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- Idempotency keys of uploads, so that a retry returns the original result. Bounded in age and number.
CREATE TABLE IF NOT EXISTS idempotency (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    user TEXT NOT NULL,
    key TEXT NOT NULL,
    fingerprint BLOB NOT NULL,
    file TEXT NOT NULL REFERENCES files (id),
    created_ms INTEGER NOT NULL,
    UNIQUE (user, key)
) STRICT;
CREATE INDEX IF NOT EXISTS idempotency_by_age ON idempotency (created_ms);

CREATE INDEX IF NOT EXISTS outbox_pending ON outbox (seq) WHERE dead_reason IS NULL;
