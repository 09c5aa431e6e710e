-- Supabase and Neon run the requests of their HTTP APIs as these roles, and grant them each new table by default.
-- schema.rs fills in the service's tables.
DO $$
DECLARE
    granted RECORD;
BEGIN
    FOR granted IN
        SELECT DISTINCT c.oid::regclass AS relation, c.relowner, r.oid::regrole AS api_role
        FROM pg_class c, aclexplode(c.relacl) acl JOIN pg_roles r ON r.oid = acl.grantee
        WHERE (c.relname IN ('shop_migrations', '<tables>') OR starts_with(c.relname, 'checkback_')) AND pg_table_is_visible(c.oid)
        AND r.rolname IN ('anon', 'anonymous', 'authenticated') AND r.oid <> c.relowner
    LOOP
        -- Another user's REVOKE would only warn.
        IF NOT pg_has_role(granted.relowner, 'USAGE') THEN
            RAISE insufficient_privilege USING MESSAGE = format('only the owner of %s can revoke its rights', granted.relation);
        END IF;
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', granted.relation, granted.api_role);
    END LOOP;
END $$
