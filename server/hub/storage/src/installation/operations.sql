-- Mirrors store/schema/additions.sql.

CREATE TABLE relapses (
    file text COLLATE "C" NOT NULL,
    version bigint NOT NULL,
    machines text NOT NULL,
    PRIMARY KEY (file, version)
);

CREATE TABLE operations (
    id bigint PRIMARY KEY,
    kind text NOT NULL,
    is_watched bigint NOT NULL,
    record text NOT NULL
);

CREATE INDEX operations_watched ON operations (id) WHERE is_watched = 1;

CREATE TABLE operation_subjects (
    subject text COLLATE "C" NOT NULL,
    id bigint NOT NULL,
    PRIMARY KEY (subject, id)
);

CREATE INDEX operation_subjects_by_id ON operation_subjects (id);
