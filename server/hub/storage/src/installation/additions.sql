-- Tables that are not part of the versioned schema, so that hosts of older releases keep working. They mirror
-- store/schema/additions.sql.

CREATE TABLE IF NOT EXISTS live_versions (
    file text COLLATE "C" NOT NULL,
    version bigint NOT NULL,
    machine text COLLATE "C" NOT NULL,
    PRIMARY KEY (file, version, machine)
);
CREATE INDEX IF NOT EXISTS live_versions_by_machine ON live_versions (machine, file);

CREATE TABLE IF NOT EXISTS outcomes (
    file text COLLATE "C" NOT NULL,
    version bigint NOT NULL,
    live bigint NOT NULL,
    failed bigint NOT NULL,
    offline bigint NOT NULL,
    PRIMARY KEY (file, version)
);

CREATE TABLE IF NOT EXISTS policies (
    file text COLLATE "C" PRIMARY KEY,
    policy text NOT NULL
);

CREATE TABLE IF NOT EXISTS rollouts (
    file text COLLATE "C" PRIMARY KEY,
    state text NOT NULL,
    is_active bigint NOT NULL,
    due_ms bigint,
    rollout text NOT NULL
);
CREATE INDEX IF NOT EXISTS rollouts_active ON rollouts (is_active);

CREATE TABLE IF NOT EXISTS version_notes (
    file text COLLATE "C" NOT NULL,
    version bigint NOT NULL,
    note text NOT NULL,
    PRIMARY KEY (file, version)
);

CREATE TABLE IF NOT EXISTS rollout_notes (
    file text COLLATE "C" NOT NULL,
    started_ms bigint NOT NULL,
    base bigint NOT NULL,
    content text NOT NULL,
    size_bytes bigint NOT NULL,
    note text NOT NULL,
    reason text,
    PRIMARY KEY (file, started_ms)
);

CREATE TABLE IF NOT EXISTS readers (
    file text COLLATE "C" PRIMARY KEY,
    owner text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    labels text NOT NULL,
    version bigint NOT NULL,
    salt text NOT NULL
);
CREATE INDEX IF NOT EXISTS readers_by_name ON readers (owner, name);
