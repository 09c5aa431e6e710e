package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.RowMapper;

/** The row of {@code checkback_order} for one order key. Its lock puts the key's transactions in sequence. */
final class OrderRow {
    private static final long HOUR_MS = 3_600_000;
    private static final String WHERE_KEY = " WHERE producer_group = ? AND topic = ? AND order_key = ?";
    private static final String INSERT =
            "INSERT INTO checkback_order (producer_group, topic, order_key, updated_hour) VALUES (?, ?, ?, ?)";
    private static final String LOCK_POSTGRESQL = INSERT + " ON CONFLICT (producer_group, topic, order_key)"
            + " DO UPDATE SET home = checkback_order.home RETURNING last_tx_id, home";
    /** Keeps MariaDB from rejecting a row that changed after the transaction's snapshot. Other databases ignore it. */
    private static final String LATEST_ROW = "/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ ";
    private static final String LOCK_MYSQL = LATEST_ROW + INSERT + " ON DUPLICATE KEY UPDATE home = home";
    private static final String SELECT_MYSQL =
            LATEST_ROW + "SELECT last_tx_id, home FROM checkback_order" + WHERE_KEY + " FOR UPDATE";
    private static final String UPDATE =
            LATEST_ROW + "UPDATE checkback_order SET last_tx_id = ?, home = ?, updated_hour = ?" + WHERE_KEY;
    private static final RowMapper<Predecessor> PREDECESSOR = (row, index) -> {
        var id = row.getBytes(1);
        return id.length == 0 ? null : new Predecessor(TransactionId.of(id), new String(row.getBytes(2), UTF_8));
    };

    /** The key's last message, and its queue as {@code BROKER_NAME:QUEUE_ID}. */
    record Predecessor(TransactionId id, String home) {}

    private final Database database;
    private final byte[] group;
    private final byte[] topic;
    private final byte[] key;

    OrderRow(Database database, String group, String topic, String key) {
        this.database = database;
        this.group = group.getBytes(UTF_8);
        this.topic = topic.getBytes(UTF_8);
        this.key = key.getBytes(UTF_8);
    }

    /** Locks the row until the transaction ends. Returns null for a new key. */
    Predecessor lock(TransactionId id) {
        try {
            return insertAndRead(id);
        } catch (DataAccessException failure) {
            if (SqlErrors.isConflict(failure)) {
                throw new CheckbackException("transactions conflict on the order key: run the transaction again", failure);
            }
            throw failure;
        }
    }

    private Predecessor insertAndRead(TransactionId id) {
        var jdbc = database.jdbc();
        long hour = id.unixMillis() / HOUR_MS;
        if (database.dialect() == Dialect.POSTGRESQL) {
            return jdbc.query(LOCK_POSTGRESQL, PREDECESSOR, group, topic, key, hour).get(0);
        }
        jdbc.update(LOCK_MYSQL, group, topic, key, hour);
        return jdbc.query(SELECT_MYSQL, PREDECESSOR, group, topic, key).get(0);
    }

    void update(TransactionId id, String home) {
        database.jdbc().update(UPDATE, id.bytes(), home.getBytes(UTF_8), id.unixMillis() / HOUR_MS, group, topic, key);
    }
}
