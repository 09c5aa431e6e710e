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

-- An operator sets allow_fsync_off to accept a server with fsync=off. IF NOT EXISTS would lock the table before it looks.
DO 'BEGIN
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = ''checkback_schema''::regclass AND attname = ''allow_fsync_off'') THEN
        ALTER TABLE checkback_schema ADD COLUMN allow_fsync_off BOOLEAN NOT NULL DEFAULT FALSE
    ; END IF
    ; END';

-- The trigger's function locks an order key until the transaction ends, and only then numbers the row. So a key's numbers are in
-- commit order. A row from a dump keeps its number, because a dump lists rows in any order. Such a row has neither its time nor
-- its number from the defaults of the running statement. The time comes first, because it is cheaper to check.
--
-- The function gets a new name, so that 0001_checkback.sql does not replace it if that file runs again. The trigger follows the
-- renaming, which locks no table. The search path is changed because the tables need not be in its first schema.
DO 'DECLARE path TEXT := current_setting(''search_path''); BEGIN
    PERFORM set_config(''search_path'', relnamespace::regnamespace::text, true) FROM pg_class WHERE oid = ''checkback_schema''::regclass
    ; IF EXISTS (SELECT FROM pg_trigger WHERE tgfoid = to_regproc(''checkback_lock_order_key'')) THEN
        DROP FUNCTION IF EXISTS checkback_number_ordered_row
        ; ALTER FUNCTION checkback_lock_order_key RENAME TO checkback_number_ordered_row
    ; END IF
    ; CREATE OR REPLACE FUNCTION checkback_number_ordered_row() RETURNS trigger LANGUAGE plpgsql AS $body$
    DECLARE is_direct BOOLEAN; locked TEXT; numbers REGCLASS := pg_get_serial_sequence(TG_RELID::regclass::text, ''seq''); BEGIN
        IF octet_length(NEW.order_key) NOT BETWEEN 1 AND 128 THEN
            RAISE check_violation USING MESSAGE = ''the row violates checkback_order_key_has_1_to_128_bytes''
        ; ELSIF NEW.delay_ms > 0 THEN
            RAISE check_violation USING MESSAGE = ''the row violates checkback_delay_excludes_order_key''
        ; ELSIF NEW.seq > 0 AND NEW.created_ms NOT BETWEEN date_part(''epoch'', statement_timestamp()) * 1000 - 1
            AND date_part(''epoch'', clock_timestamp()) * 1000 + 1 THEN
            BEGIN
                IF NEW.seq <> currval(numbers) THEN RETURN NEW; END IF
            ; EXCEPTION WHEN object_not_in_prerequisite_state THEN RETURN NEW
            ; END
        ; END IF
        ; EXECUTE concat(''SELECT TRUE FROM '', quote_ident(TG_TABLE_SCHEMA), ''.checkback_direct_topic'',
            '' WHERE producer_group = $1 AND topic = $2'') INTO is_direct USING NEW.producer_group, NEW.topic
        ; IF is_direct THEN
            RAISE check_violation USING CONSTRAINT = ''checkback_topic_is_not_direct'', MESSAGE = concat(
                ''checkback_topic_is_not_direct: producer group '', NEW.producer_group, '' orders topic '', NEW.topic,
                '' with half messages, so the outbox takes no order key for it: stop those producers, and run `mq outbox switch-topic`'')
        ; END IF
        ; locked := pg_advisory_xact_lock((''x'' || left(encode(sha256(convert_to(
            concat_ws('' '', TG_RELID, NEW.producer_group, NEW.topic, NEW.order_key), ''UTF8'')), ''hex''), 16))::bit(64)::bigint)
        ; NEW.seq := nextval(numbers)
        ; RETURN NEW
        ; END$body$
    ; PERFORM set_config(''search_path'', path, true)
    ; END';

UPDATE checkback_schema SET version = 2 WHERE version < 2;
