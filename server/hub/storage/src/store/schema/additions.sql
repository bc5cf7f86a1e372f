-- Tables that are not part of the versioned schema.

-- The versions that each machine in the roster runs. Their content is never pruned.
CREATE TABLE IF NOT EXISTS live_versions (
    file TEXT NOT NULL,
    version INTEGER NOT NULL,
    machine TEXT NOT NULL,
    PRIMARY KEY (file, version, machine)
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS live_versions_by_machine ON live_versions (machine, file);

-- Numbers of the machines that deploy a name, by their result for each version.
CREATE TABLE IF NOT EXISTS outcomes (
    file TEXT NOT NULL,
    version INTEGER NOT NULL,
    live INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    offline INTEGER NOT NULL,
    PRIMARY KEY (file, version)
) STRICT, WITHOUT ROWID;

-- How new content of a file is rolled out, as JSON.
CREATE TABLE IF NOT EXISTS policies (
    file TEXT PRIMARY KEY,
    policy TEXT NOT NULL
) STRICT;

-- Each file's latest staged rollout, as JSON. The other columns are derived from it. `due_ms` is when it should have
-- advanced.
CREATE TABLE IF NOT EXISTS rollouts (
    file TEXT PRIMARY KEY,
    state TEXT NOT NULL,
    is_active INTEGER NOT NULL,
    due_ms INTEGER,
    rollout TEXT NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS rollouts_active ON rollouts (is_active);

-- Who published each version and why, as JSON.
CREATE TABLE IF NOT EXISTS version_notes (
    file TEXT NOT NULL,
    version INTEGER NOT NULL,
    note TEXT NOT NULL,
    PRIMARY KEY (file, version)
) STRICT;

-- The staged rollouts that have not become versions. `reason` says why one was aborted.
CREATE TABLE IF NOT EXISTS rollout_notes (
    file TEXT NOT NULL,
    started_ms INTEGER NOT NULL,
    base INTEGER NOT NULL,
    content TEXT NOT NULL,
    size_bytes INTEGER NOT NULL,
    note TEXT NOT NULL,
    reason TEXT,
    PRIMARY KEY (file, started_ms)
) STRICT;

-- The confidential files: the labels that their readers need, and the salt of the control record of `version`. A row
-- outlives its file, so that the name stays confidential. Releases that would ignore this table refuse schema 3.
CREATE TABLE IF NOT EXISTS readers (
    file TEXT PRIMARY KEY,
    owner TEXT NOT NULL,
    name TEXT NOT NULL,
    labels TEXT NOT NULL,
    version INTEGER NOT NULL,
    salt TEXT NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS readers_by_name ON readers (owner, name);

-- What the commit with each idempotency key did. The version is a copy, because it may be pruned or be a candidate,
-- whose rollout is in `rollout` as JSON.
CREATE TABLE IF NOT EXISTS idempotency_outcomes (
    user TEXT NOT NULL,
    key TEXT NOT NULL,
    effect TEXT NOT NULL,
    version INTEGER NOT NULL,
    name TEXT NOT NULL,
    content_type TEXT NOT NULL,
    size_bytes INTEGER NOT NULL,
    content TEXT,
    sha256 BLOB,
    stored_ms INTEGER NOT NULL,
    manifest TEXT,
    rollout TEXT,
    PRIMARY KEY (user, key),
    FOREIGN KEY (user, key) REFERENCES idempotency (user, key) ON DELETE CASCADE
) STRICT;

-- Which machines may change a file that has a policy, as JSON.
CREATE TABLE IF NOT EXISTS turns (
    file TEXT PRIMARY KEY,
    turns TEXT NOT NULL
) STRICT;

-- Each machine's latest hold, as JSON. One that has ended stays, so that an offline machine learns of that.
CREATE TABLE IF NOT EXISTS holds (
    machine TEXT PRIMARY KEY,
    hold TEXT NOT NULL
) STRICT;

-- The IDs of the machines that `outcomes` counts as failed, as JSON.
CREATE TABLE IF NOT EXISTS failures (
    file TEXT NOT NULL,
    version INTEGER NOT NULL,
    machines TEXT NOT NULL,
    PRIMARY KEY (file, version)
) STRICT;

-- The IDs of those machines in `failures` on which the version went live first, as JSON.
CREATE TABLE IF NOT EXISTS relapses (
    file TEXT NOT NULL,
    version INTEGER NOT NULL,
    machines TEXT NOT NULL,
    PRIMARY KEY (file, version)
) STRICT;

-- Each operation, as JSON. The other columns are derived from it.
CREATE TABLE IF NOT EXISTS operations (
    id INTEGER PRIMARY KEY,
    kind TEXT NOT NULL,
    is_watched INTEGER NOT NULL,
    record TEXT NOT NULL
) STRICT;

CREATE INDEX IF NOT EXISTS operations_watched ON operations (id) WHERE is_watched = 1;

-- The artifacts, services and machines of the operations.
CREATE TABLE IF NOT EXISTS operation_subjects (
    subject TEXT NOT NULL,
    id INTEGER NOT NULL,
    PRIMARY KEY (subject, id)
) STRICT, WITHOUT ROWID;

CREATE INDEX IF NOT EXISTS operation_subjects_by_id ON operation_subjects (id);
