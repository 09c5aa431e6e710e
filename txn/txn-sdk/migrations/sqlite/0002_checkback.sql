-- Version 2 of the tables of txn-sdk on SQLite. It needs 0001_checkback.sql, and may run twice.
-- Only PostgreSQL's tables change in this version.

UPDATE checkback_schema SET version = 2 WHERE version < 2;
