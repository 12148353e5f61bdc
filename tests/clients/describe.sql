-- Prints the definitions and the rows of schema.sql.
\dn
\d
\di
\d sites
\d+ devices
\d billing.invoices
\d billing.numbers
\d sites_id_seq
\d devices_id_seq
\d devices_by_power
\d devices_by_name
\d billing.heavy
\dd
\dP+
SELECT obj_description('sites'::regclass), obj_description('devices_by_power'::regclass, 'pg_class');
SELECT pg_get_serial_sequence('sites', 'id'), pg_get_serial_sequence('devices', 'id'), pg_get_serial_sequence('sites', 'code');
SELECT * FROM pg_indexes WHERE schemaname IN ('public', 'billing') ORDER BY indexname;
SELECT conname, contype, conrelid::regclass, conindid::regclass, conkey, confkey, pg_get_constraintdef(oid)
FROM pg_constraint WHERE connamespace IN ('public'::regnamespace, 'billing'::regnamespace) ORDER BY 1;
SELECT table_name, column_name, column_default, is_nullable, data_type, identity_generation, identity_start, generation_expression
FROM information_schema.columns WHERE table_name IN ('sites', 'devices', 'invoices') ORDER BY 1, ordinal_position;
SELECT constraint_schema, constraint_name, table_name, constraint_type, is_deferrable, initially_deferred
FROM information_schema.table_constraints
WHERE table_schema IN ('public', 'billing') AND constraint_name NOT LIKE '%not_null' ORDER BY 2;
SELECT constraint_name, table_name, column_name, ordinal_position, position_in_unique_constraint
FROM information_schema.key_column_usage WHERE table_schema IN ('public', 'billing') ORDER BY 1, 4;
SELECT constraint_name, table_name, column_name
FROM information_schema.constraint_column_usage WHERE table_schema IN ('public', 'billing') ORDER BY 1, 3;
SELECT constraint_name, unique_constraint_name, match_option, update_rule, delete_rule
FROM information_schema.referential_constraints ORDER BY 1;
SELECT check_clause FROM information_schema.check_constraints WHERE constraint_name = 'devices_watts_check';
SELECT sequence_schema, sequence_name, data_type, start_value, maximum_value, increment FROM information_schema.sequences ORDER BY 2;
SELECT view_name, table_name FROM information_schema.view_table_usage WHERE view_schema IN ('public', 'billing') ORDER BY 1, 2;
SELECT * FROM sites ORDER BY id;
SELECT * FROM devices ORDER BY id;
SELECT * FROM billing.invoices ORDER BY number;
SELECT * FROM billing.heavy;
SELECT nextval('sites_id_seq') > 2, nextval('devices_id_seq') > 2, nextval('billing.numbers') > 1010;

\dT billing.*
\df
\d billing.fees
SELECT *, gross(fee, 0) FROM billing.fees ORDER BY urgency;
