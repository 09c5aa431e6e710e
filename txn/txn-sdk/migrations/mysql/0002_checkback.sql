-- Version 2 of the tables of txn-sdk on MySQL and MariaDB. It needs 0001_checkback.sql, and may run twice.
-- Only PostgreSQL's tables change in this version.

-- MariaDB would reject the statement if another instance has just run it. MySQL skips the comment.
/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ UPDATE checkback_schema SET version = 2 WHERE one = 1 AND version < 2;
