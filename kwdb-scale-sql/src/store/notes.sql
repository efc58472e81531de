-- An addition to version 1, which earlier releases ignore.
SELECT pg_advisory_xact_lock(hashtext('kwscale_schema'));

CREATE TABLE IF NOT EXISTS kwscale_notes (
    name text,
    note text,
    text text NOT NULL,
    PRIMARY KEY (name, note)
);
