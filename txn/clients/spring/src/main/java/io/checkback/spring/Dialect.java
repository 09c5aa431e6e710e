package io.checkback.spring;

/** The inbox's statement that differs between databases. */
enum Dialect {
    POSTGRESQL("SELECT ?, ?, ?, ?, ? WHERE current_setting('fsync') = 'on' AND set_config('synchronous_commit',"
            + " CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END,"
            + " true) <> 'off' ON CONFLICT (row_key) DO NOTHING"),
    MYSQL("VALUES (?, ?, ?, ?, ?)");

    /** If the key is taken, PostgreSQL inserts no row and MySQL reports a duplicate key. */
    final String insertInbox;

    Dialect(String row) {
        insertInbox = "INSERT INTO checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id) " + row;
    }

    static Dialect of(String product, String version) {
        if (version.contains("ShardingSphere-Proxy")) {
            throw new CheckbackException("ShardingSphere-Proxy hides the shard of a transaction: use ShardingSphere-JDBC");
        }
        return switch (product) {
            case "PostgreSQL" -> POSTGRESQL;
            case "MySQL", "MariaDB" -> MYSQL;
            default -> throw new CheckbackException(product + " is not supported: use PostgreSQL, MySQL or MariaDB");
        };
    }
}
