-- Describes the result of grants.sql.
\d
\dp
\dp sales.*
\ddp
\dn+
\du ann
SELECT tablename, tableowner FROM pg_tables WHERE schemaname IN ('public', 'sales') ORDER BY 1;
SELECT viewowner FROM pg_views WHERE viewname = 'bodies';
SELECT sequencename, sequenceowner FROM pg_sequences ORDER BY 1;
SELECT pg_get_userbyid(grantee), privilege_type FROM pg_class, aclexplode(relacl) WHERE relname = 'orders' ORDER BY 1, 2;
SELECT has_table_privilege('staff', 'sales.orders', 'select'), has_table_privilege('public', 'bodies', 'select'),
    has_table_privilege(1::oid, 'select'), has_schema_privilege('staff', 'public', 'create');
SELECT rolname, 'staff' = ANY(ARRAY(WITH RECURSIVE up AS (
    SELECT pg_roles.oid, pg_roles.rolname FROM pg_roles WHERE pg_roles.oid = roles.oid UNION ALL
    SELECT m.roleid, r.rolname FROM up u JOIN pg_auth_members m ON m.member = u.oid JOIN pg_roles r ON r.oid = m.roleid
) SELECT rolname FROM up)) AS is_staff FROM pg_roles roles WHERE rolname IN ('ann', 'root') ORDER BY 1;
SET ROLE ann;
SELECT current_user, session_user, pg_has_role('staff', 'member'), pg_has_role('root', 'usage');
SELECT has_table_privilege('notes', 'delete, insert'), has_table_privilege('notes', 'select with grant option'),
    has_column_privilege('notes', 'body', 'update'), has_sequence_privilege('tickets', 'usage'),
    has_schema_privilege('public', 'create'), has_database_privilege('app', 'create');
SELECT * FROM information_schema.table_privileges WHERE table_schema IN ('public', 'sales') ORDER BY 5, 2, 6;
SELECT * FROM information_schema.role_column_grants WHERE table_schema = 'public' ORDER BY 5, 2, 6, 7;
SELECT * FROM information_schema.usage_privileges WHERE object_type = 'SEQUENCE' ORDER BY 5, 2;
SELECT * FROM information_schema.applicable_roles;
SELECT * FROM information_schema.enabled_roles ORDER BY 1;
