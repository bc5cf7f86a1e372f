-- Mirrors store/schema/additions.sql.
CREATE TABLE turns (
    file text COLLATE "C" PRIMARY KEY,
    turns text NOT NULL
);

CREATE TABLE holds (
    machine text COLLATE "C" PRIMARY KEY,
    hold text NOT NULL
);

CREATE TABLE failures (
    file text COLLATE "C" NOT NULL,
    version bigint NOT NULL,
    machines text NOT NULL,
    PRIMARY KEY (file, version)
);
