-- SPDX-License-Identifier: Apache-2.0
-- catalog.py demands PostgreSQL's rows for each statement, or its SQLSTATE. First come the questions of Metabase's sync.
SHOW timezone;
SELECT s.nspname AS schema, r.relname AS name, CASE r.relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' END AS type,
  note.description, nullif(used.n_live_tup, 0) AS estimate
FROM pg_catalog.pg_class r JOIN pg_catalog.pg_namespace s ON r.relnamespace = s.oid
LEFT JOIN pg_description note ON r.oid = note.objoid AND note.objsubid = 0 AND note.classoid = 'pg_class'::regclass
LEFT JOIN pg_stat_user_tables used ON s.nspname = used.schemaname AND r.relname = used.relname AND r.relkind = 'r'
WHERE s.nspname !~ '^pg_' AND s.nspname IN ('public') AND r.relkind IN ('r', 'v', 'm') ORDER BY type, schema, name;
SELECT f.table_name AS "table-name", f.ordinal_position - 1 AS "position", f.column_name AS name,
  CASE WHEN f.udt_schema IN ('public', 'pg_catalog') THEN format('%s', f.udt_name)
    ELSE format('"%s"."%s"', f.udt_schema, f.udt_name) END AS type,
  keys.column_name IS NOT NULL AS "key?",
  col_description(CAST(CAST(format('%I.%I', f.table_schema, f.table_name) AS regclass) AS oid), f.ordinal_position) AS note,
  (column_default IS NULL OR lower(column_default) = 'null') AND is_nullable = 'NO' AND NOT is_identity <> 'NO' AS needed,
  is_generated = 'ALWAYS' AS computed
FROM information_schema.columns f LEFT JOIN (
  SELECT c.table_schema, c.table_name, u.column_name FROM information_schema.table_constraints c
  JOIN information_schema.key_column_usage u ON c.constraint_name = u.constraint_name AND c.table_name = u.table_name
  WHERE c.constraint_type = 'PRIMARY KEY'
) keys ON f.table_schema = keys.table_schema AND f.table_name = keys.table_name AND f.column_name = keys.column_name
WHERE f.table_schema !~ '^information_schema|pg_'
UNION ALL
SELECT r.relname, a.attnum - 1, a.attname, format('%s', t.typname), false, col_description(r.oid, a.attnum), false, false
FROM pg_class r JOIN pg_attribute a ON a.attrelid = r.oid JOIN pg_type t ON t.oid = a.atttypid
WHERE r.relkind = 'm' AND a.attnum >= 1 ORDER BY "table-name", "position";
WITH rights AS (
  SELECT NULL AS role, o.name AS table,
    pg_catalog.has_any_column_privilege(current_user, '"' || o.schemaname || '"."' || o.name || '"', 'select') AS select
  FROM (SELECT schemaname, tablename AS name FROM pg_tables UNION SELECT schemaname, viewname AS name FROM pg_views
    UNION SELECT schemaname, matviewname AS name FROM pg_matviews) o
  WHERE o.schemaname = 'public' AND pg_catalog.has_schema_privilege(current_user, o.schemaname, 'usage')
) SELECT r.* FROM rights r ORDER BY 2;
SELECT typname FROM pg_type t WHERE t.oid IN (SELECT DISTINCT enumtypid FROM pg_enum);
SELECT a.attname, b.attname FROM pg_constraint c JOIN pg_attribute a ON c.conrelid = a.attrelid
JOIN pg_attribute b ON c.confrelid = b.attrelid
WHERE c.contype = 'f'::char AND a.attnum = ANY(c.conkey) AND b.attnum = ANY(c.confkey);
SELECT true AS "_" FROM "public"."orders_plain" WHERE 1 <> 1 LIMIT 0;

-- Tables and columns.
SELECT table_catalog, table_name, table_type FROM information_schema.tables WHERE table_schema = 'public' ORDER BY 2;
SELECT column_name, data_type, numeric_precision, numeric_precision_radix, numeric_scale, datetime_precision
FROM information_schema.columns WHERE table_schema = 'public' ORDER BY table_name, ordinal_position;
SELECT * FROM information_schema.key_column_usage WHERE table_schema = 'public' ORDER BY ordinal_position;
SELECT * FROM pg_indexes WHERE schemaname = 'public';
SELECT n.nspname, count(p.id) FROM pg_namespace n LEFT JOIN orders_plain p ON p.city = n.nspname
WHERE n.nspname = current_schema GROUP BY 1;

-- Oid types and vectors.
SELECT 'public.ORDERS'::regclass, 'pg_class'::regclass::oid, 1259::regclass, to_regclass('salaries'), 'ann'::regrole;
SELECT 'int'::regtype, 'double precision[]'::regtype::oid, 2951::regtype::text, 11::regnamespace, to_regtype('hstore');
SELECT typreceive, p.proname FROM pg_type t JOIN pg_proc p ON p.oid = t.typreceive WHERE t.oid = 'bool'::regtype;
SELECT indexrelid::regclass, indkey[0], i.indkey[1], array_upper(indkey, 1), generate_subscripts(indkey, 1) AS at
FROM pg_index i WHERE indrelid = 'orders_keyed'::regclass ORDER BY at;
SELECT a.attname, format_type(a.atttypid, a.atttypmod) FROM pg_index i
JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY(i.indkey)
WHERE i.indrelid = 'orders_keyed'::regclass ORDER BY 1;
SELECT format('%s', indrelid::regclass), coalesce(to_regclass('absent'), indrelid::regclass), (SELECT 16::regtype),
  indkey::text FROM pg_index WHERE indrelid = 'orders_keyed'::regclass;
SELECT current_schemas(true), current_setting(name) FROM pg_settings WHERE name = 'TimeZone';
SELECT pg_size_pretty(10239::bigint), pg_size_pretty(123456789::bigint);
-- Fails for a foreign topic as for a missing table.
SELECT 'salaries'::regclass;

-- Subqueries as values.
SELECT relname, (SELECT nspname FROM pg_namespace n WHERE n.oid = c.relnamespace),
  (SELECT conname FROM pg_constraint WHERE conrelid = c.oid), EXISTS (SELECT 1 FROM pg_index WHERE indrelid = c.oid),
  (SELECT count(*) FROM pg_trigger WHERE tgrelid = c.oid), c.oid NOT IN (SELECT indrelid FROM pg_index)
FROM pg_class c WHERE relname LIKE 'orders%' ORDER BY 1;
SELECT ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum DESC)
FROM pg_class c WHERE relname = 'orders_plain';
SELECT contype FROM (SELECT 'f' AS contype FROM pg_namespace WHERE oid = 11) renamed WHERE contype = 'f';
SELECT nspname FROM pg_enum e RIGHT JOIN pg_namespace n ON e.oid = n.oid WHERE n.oid = 11;
SELECT n.oid, n.* FROM (SELECT oid, nspname FROM pg_namespace) n WHERE nspname = 'public' ORDER BY nspname;
-- Fails with more than one row.
SELECT (SELECT attname FROM pg_attribute WHERE attrelid = c.oid) FROM pg_class c WHERE relname = 'orders';
