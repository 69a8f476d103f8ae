-- The outbox of wrs. Insert only channel, data and options.
-- This is one statement, so that it revokes nothing if the tables exist.
DO $wrs$ DECLARE statement text; BEGIN

CREATE TABLE {table} (
    -- Keep this column before id, so that a transaction has its own number before it takes one for a row.
    xact bigint NOT NULL DEFAULT pg_current_xact_id()::text::bigint,
    id bigint GENERATED ALWAYS AS IDENTITY,
    key uuid NOT NULL DEFAULT gen_random_uuid(),
    inserted timestamptz NOT NULL DEFAULT clock_timestamp(),
    channel text NOT NULL,
    data text NOT NULL,
    options jsonb,
    -- Why the row was refused. Set it to NULL to retry a message.
    error text,
    -- Empty for a new row. Otherwise it starts with 'error' or 'wait'.
    lane text COLLATE "C" NOT NULL DEFAULT '',
    -- The time of an attempt whose outcome is unknown.
    sent timestamptz,
    PRIMARY KEY (lane, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

-- Which server forwards the rows, which of them it may have sent, and how many it has counted.
CREATE TABLE {lease} (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    holder text NOT NULL,
    expires timestamptz NOT NULL,
    offered boolean NOT NULL DEFAULT false,
    claimed timestamptz,
    first_lane text,
    first_id bigint,
    last_lane text,
    last_id bigint,
    backlog bigint NOT NULL DEFAULT 0,
    waiting bigint NOT NULL DEFAULT 0,
    refused bigint NOT NULL DEFAULT 0,
    oldest timestamptz
);

-- A role that can write publishes with the rights of the API token, so this revokes what the database grants on every new table.
-- Roles other than PUBLIC, anon and authenticated keep the right to read, which a backup needs.
FOR statement IN SELECT DISTINCT 'REVOKE '
    || CASE WHEN grantee = 0 OR grantee::regrole::text IN ('anon', 'authenticated') THEN 'ALL' ELSE privilege_type END
    || ' ON ' || oid::regclass || ' FROM ' || CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
    FROM pg_class, aclexplode(relacl)
    WHERE oid IN ({table name}::regclass, {lease name}::regclass, pg_get_serial_sequence({table name}, 'id')::regclass)
        AND grantee <> relowner AND (privilege_type <> 'SELECT' OR grantee = 0 OR grantee::regrole::text IN ('anon', 'authenticated'))
LOOP EXECUTE statement; END LOOP;

END $wrs$;
