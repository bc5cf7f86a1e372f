-- The shared catalogue on PostgreSQL, at schema version 1. The first seven tables mirror store/schema.sql. Text sorts
-- by bytes, as in SQLite. Leases use the database's clock.

CREATE TABLE meta (
    key text COLLATE "C" PRIMARY KEY,
    value text NOT NULL
);

CREATE TABLE files (
    id text COLLATE "C" PRIMARY KEY,
    owner text COLLATE "C" NOT NULL,
    version bigint NOT NULL,
    deleted bigint NOT NULL DEFAULT 0,
    created_ms bigint NOT NULL
);
CREATE INDEX files_by_owner ON files (owner, id) WHERE deleted = 0;

-- `origin` is the host that stored the version. `folded` is the name in the form that searches compare.
CREATE TABLE versions (
    file text COLLATE "C" NOT NULL REFERENCES files (id),
    version bigint NOT NULL,
    stamp bigint NOT NULL,
    name text COLLATE "C" NOT NULL,
    content_type text NOT NULL,
    size_bytes bigint NOT NULL,
    content text COLLATE "C",
    sha256 bytea,
    stored_ms bigint NOT NULL,
    manifest text,
    origin text NOT NULL,
    folded text COLLATE "C" NOT NULL,
    PRIMARY KEY (file, version)
);
CREATE INDEX versions_by_content ON versions (content) WHERE content IS NOT NULL;
CREATE INDEX versions_by_stamp ON versions (stamp);
CREATE INDEX versions_by_name ON versions (name, file);

CREATE TABLE shares (
    id text COLLATE "C" PRIMARY KEY,
    file text COLLATE "C" NOT NULL REFERENCES files (id),
    target text COLLATE "C" NOT NULL,
    created_ms bigint NOT NULL,
    UNIQUE (file, target)
);
CREATE INDEX shares_by_target ON shares (target, file);

-- Blobs that may have lost their last reference. Duplicates are allowed, so that writers never wait for each other.
CREATE TABLE forgotten (
    seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    content text COLLATE "C" NOT NULL
);

CREATE TABLE idempotency (
    "user" text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    fingerprint bytea NOT NULL,
    file text COLLATE "C" NOT NULL REFERENCES files (id),
    created_ms bigint NOT NULL,
    PRIMARY KEY ("user", key)
);
CREATE INDEX idempotency_by_age ON idempotency (created_ms);

-- A row is leased to the relay of the host that wrote it. Any relay may take it once the lease has expired.
CREATE TABLE outbox (
    seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    message_id text NOT NULL UNIQUE,
    event text NOT NULL,
    created_ms bigint NOT NULL,
    dead_reason text,
    relay text,
    leased_until timestamptz NOT NULL DEFAULT '-infinity',
    is_sent boolean NOT NULL DEFAULT false
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

-- Differs in any copy of the database, and after a restart.
CREATE FUNCTION database_incarnation() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT oid || ' ' || extract(epoch FROM pg_postmaster_start_time()) FROM pg_database WHERE datname = current_database()
$$;

-- Running server processes. Deleting a row ends that process's leases.
CREATE TABLE hosts (
    run text PRIMARY KEY,
    seen_at timestamptz NOT NULL DEFAULT now(),
    seen_in text NOT NULL DEFAULT database_incarnation()
);

-- Idempotency keys of uploads in progress.
CREATE TABLE claims (
    "user" text NOT NULL,
    key text NOT NULL,
    id text NOT NULL UNIQUE,
    run text NOT NULL REFERENCES hosts (run) ON DELETE CASCADE,
    PRIMARY KEY ("user", key)
);

-- Every key that may exist in the bucket. A key is leased to a process (`run`), stores a blob (`content`), or is garbage.
CREATE TABLE objects (
    key text COLLATE "C" PRIMARY KEY,
    run text REFERENCES hosts (run) ON DELETE SET NULL,
    upload_id text,
    content text COLLATE "C" UNIQUE,
    size_bytes bigint,
    manifest bytea,
    delete_after timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX objects_leased ON objects (run) WHERE run IS NOT NULL;
CREATE INDEX objects_garbage ON objects (delete_after) WHERE run IS NULL AND content IS NULL;

-- Recent events. Hosts follow them by snapshot, because `seq` becomes visible out of order. A transaction's first row has
-- its ID, and further rows `ID/N`. A row without `run` records that the transaction was not committed.
CREATE TABLE changes (
    seq bigint GENERATED ALWAYS AS IDENTITY UNIQUE,
    id text PRIMARY KEY,
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at timestamptz NOT NULL DEFAULT now(),
    run text,
    event text
);
CREATE INDEX changes_by_xid ON changes (xid);

CREATE TABLE documents (
    name text PRIMARY KEY,
    revision text NOT NULL,
    body text NOT NULL
);

-- Makes a leased key the object of a blob. Unless the caller has checked the `existing` object, the new one replaces it,
-- because it may have been damaged. Takes the same lock on the content as garbage collection.
CREATE FUNCTION attach_object(
    new_key text, holder text, hash text, size bigint, chunks bytea, retention_s bigint, existing text
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('content ' || hash, 0));
    IF existing IS NOT NULL AND EXISTS (SELECT FROM objects WHERE key = existing AND content = hash) THEN
        UPDATE objects SET run = NULL, upload_id = NULL WHERE key = new_key AND run = holder;
    ELSE
        UPDATE objects SET content = NULL, manifest = NULL, delete_after = now() + retention_s * interval '1 second'
        WHERE content = hash;
        UPDATE objects SET run = NULL, upload_id = NULL, content = hash, size_bytes = size, manifest = chunks
        WHERE key = new_key AND run = holder;
    END IF;
    IF NOT FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the lease of the upload has expired';
    END IF;
    INSERT INTO forgotten (content) SELECT hash WHERE NOT EXISTS (SELECT FROM versions WHERE content = hash);
END
$$;
