-- Version 2 of the tables of txn-sdk on PostgreSQL. It needs 0001_checkback.sql, and must run as the owner of the tables.
-- It may run twice, and it blocks no writer.
-- The semicolons begin their lines, because migration tools split a file at each line that ends with one.

-- Supabase and Neon run the requests of their HTTP APIs as these roles, and grant them each new table by default.
-- So any visitor of a site could otherwise publish messages, and read them.
DO 'DECLARE granted RECORD; BEGIN
    FOR granted IN SELECT DISTINCT c.oid::regclass AS relation, r.oid::regrole AS api_role
        FROM pg_class c, aclexplode(c.relacl) acl JOIN pg_roles r ON r.oid = acl.grantee
        WHERE c.relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = ''checkback_schema''::regclass)
        AND starts_with(c.relname, ''checkback_'') AND r.rolname IN (''anon'', ''anonymous'', ''authenticated'') AND r.oid <> c.relowner
    LOOP
        EXECUTE concat(''REVOKE ALL ON '', granted.relation, '' FROM '', granted.api_role, '' CASCADE'')
    ; END LOOP
    ; END';

UPDATE checkback_schema SET version = 2 WHERE version < 2;
