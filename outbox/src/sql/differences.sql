-- Lists how the tables differ from schema.sql in ways that would break a guarantee without an error. The parameters are their names.
WITH wanted (owner, name, types, initial) AS (VALUES
    ({table}::regclass, 'xact', '{bigint,numeric}'::regtype[], 'pg_current_xact_id|txid_current'),
    ({table}, 'id', '{bigint}', '^nextval'),
    ({table}, 'key', '{uuid}', '[(][)]'),
    ({table}, 'inserted', '{timestamptz}', '^(clock_timestamp[(][)]|now[(][)]|CURRENT_TIMESTAMP([(]6[)])?)$'),
    ({table}, 'channel', '{text,varchar}', ''),
    ({table}, 'data', '{text,varchar}', ''),
    ({table}, 'options', '{jsonb,json}', ''),
    ({table}, 'error', '{text}', '^$'),
    ({table}, 'lane', '{text}', '^''''::text$'),
    ({table}, 'sent', '{timestamptz}', '^$'),
    ({lease}, 'only_row', '{boolean}', '^true$'),
    ({lease}, 'holder', '{text}', ''),
    ({lease}, 'expires', '{timestamptz}', ''),
    ({lease}, 'claimed', '{timestamptz}', ''),
    ({lease}, 'oldest', '{timestamptz}', '')
), found AS (
    SELECT *, CASE WHEN attidentity <> '' THEN 'nextval' ELSE coalesce(pg_get_expr(adbin, adrelid), '') END AS actual
    FROM wanted LEFT JOIN pg_attribute ON attrelid = owner AND attname = name AND NOT attisdropped
        LEFT JOIN pg_attrdef ON adrelid = owner AND adnum = attnum
)
SELECT 'the column ' || name || ' of ' || owner || ' ' || fault FROM found, LATERAL (SELECT CASE
    WHEN attnum IS NULL THEN 'is missing'
    WHEN atttypid <> ALL(types) THEN 'must have the type ' || types[1] || ', but has ' || atttypid::regtype
    WHEN actual !~ initial THEN CASE actual WHEN '' THEN 'has lost its default' ELSE 'has the wrong default ' || actual END
    WHEN name = 'lane' AND NOT attnotnull THEN 'must be NOT NULL'
    WHEN name = 'lane' AND attcollation NOT IN ('"C"'::regcollation, '"POSIX"'::regcollation) THEN 'must have COLLATE "C"'
    WHEN name = 'xact' AND attnum > (SELECT attnum FROM found WHERE name = 'id') THEN 'must precede the column id'
    WHEN name = 'id' AND EXISTS (
        SELECT FROM pg_sequence WHERE seqrelid = pg_get_serial_sequence(owner::text, name)::regclass AND (seqcache > 1 OR seqincrement < 0)
    ) THEN 'must have a sequence that ascends, with CACHE 1'
    WHEN name = 'lane' AND NOT EXISTS (
        SELECT FROM pg_index WHERE indrelid = owner AND indisunique AND indnkeyatts = 2 AND indpred IS NULL
            AND indkey[0] = attnum AND indkey[1] = (SELECT id.attnum FROM found id WHERE id.name = 'id')
    ) THEN 'must be in PRIMARY KEY (lane, id)'
END AS fault) checked WHERE fault IS NOT NULL
UNION ALL
SELECT CASE WHEN row_security_active(oid)
    THEN 'row-level security on ' || oid::regclass || ' could hide rows, so disable it, or give the role ' || current_user || ' BYPASSRLS'
    ELSE oid::regclass || ' must be an ordinary table, and neither unlogged nor partitioned' END
FROM pg_class WHERE oid IN ({table}::regclass, {lease}::regclass) AND (row_security_active(oid) OR relkind <> 'r' OR relpersistence <> 'p')
