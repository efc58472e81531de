-- Sent as one query, which makes it one transaction. The lock keeps two first uses apart.
SELECT pg_advisory_xact_lock(hashtext('kwscale_schema'));

CREATE TABLE IF NOT EXISTS kwscale_schema (version integer PRIMARY KEY);
INSERT INTO kwscale_schema SELECT 1 WHERE NOT EXISTS (SELECT FROM kwscale_schema);

CREATE TABLE IF NOT EXISTS kwscale_lock (
    name text PRIMARY KEY,
    -- NULL while the lock is free.
    token text,
    label text NOT NULL,
    renewed_until timestamptz NOT NULL,
    -- The deadline of the holder's current action.
    extended_until timestamptz NOT NULL,
    -- The number of the holder's last renewal. A renewal that arrives late must not change extended_until.
    renewal bigint NOT NULL DEFAULT 0,
    has_events boolean NOT NULL DEFAULT false,
    -- Only earlier releases use this column. They may share these tables.
    pause_requested boolean NOT NULL DEFAULT false
);

CREATE TABLE IF NOT EXISTS kwscale_operations (
    name text,
    id text COLLATE "C",
    last_seq bigint NOT NULL,
    is_final boolean NOT NULL,
    written timestamptz NOT NULL,
    PRIMARY KEY (name, id)
);
CREATE INDEX IF NOT EXISTS kwscale_operations_unfinished ON kwscale_operations (name, id) WHERE NOT is_final;
CREATE INDEX IF NOT EXISTS kwscale_operations_written ON kwscale_operations (name, written);

CREATE TABLE IF NOT EXISTS kwscale_records (
    name text,
    id text COLLATE "C",
    seq bigint,
    -- The same line as in a journal file.
    line text NOT NULL,
    PRIMARY KEY (name, id, seq),
    FOREIGN KEY (name, id) REFERENCES kwscale_operations ON DELETE CASCADE
);

CREATE TABLE IF NOT EXISTS kwscale_events (
    name text,
    number bigint GENERATED ALWAYS AS IDENTITY,
    line text NOT NULL,
    PRIMARY KEY (name, number)
);
