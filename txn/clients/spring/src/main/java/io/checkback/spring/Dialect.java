package io.checkback.spring;

/** The statements of the SQL contract that differ between databases. */
enum Dialect {
    POSTGRESQL(
            "current_setting('fsync') = 'on' AND set_config('synchronous_commit',"
                    + " CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END,"
                    + " true) <> 'off'",
            "SELECT %s WHERE %s",
            " ON CONFLICT (row_key) DO NOTHING"),
    MYSQL("TRUE", "VALUES (%s)", "");

    /** Inserts no row in another database than the given one, or if the commit would not be durable. */
    final String insertMarker;
    /** If the key is taken, PostgreSQL inserts no row and MySQL reports a duplicate key. */
    final String insertInbox;

    Dialect(String isDurable, String inboxRow, String onConflict) {
        insertMarker = "INSERT INTO checkback_marker"
                + " (tx_id, producer_group, topic, state, mode, created_ms, message_keys) "
                + "SELECT ?, ?, ?, 1, 0, ?, ? FROM checkback_database WHERE id = ? AND " + isDurable;
        insertInbox = "INSERT INTO checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id) "
                + inboxRow.formatted("?, ?, ?, ?, ?", isDurable) + onConflict;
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
