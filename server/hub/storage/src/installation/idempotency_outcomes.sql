-- Mirrors store/schema/additions.sql. The foreign key evicts an outcome even if an older host evicts its key.
CREATE TABLE idempotency_outcomes (
    "user" text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    effect text NOT NULL,
    version bigint NOT NULL,
    name text NOT NULL,
    content_type text NOT NULL,
    size_bytes bigint NOT NULL,
    content text,
    sha256 bytea,
    stored_ms bigint NOT NULL,
    manifest text,
    rollout text,
    PRIMARY KEY ("user", key),
    FOREIGN KEY ("user", key) REFERENCES idempotency ("user", key) ON DELETE CASCADE
);
