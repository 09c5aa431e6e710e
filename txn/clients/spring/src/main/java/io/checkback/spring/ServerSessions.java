package io.checkback.spring;

import java.util.Objects;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import javax.sql.DataSource;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.dao.DataAccessException;

/**
 * Finds and ends the inbox's sessions on the database server. The session of a lost connection may live on for hours,
 * and locks its inbox row. A lock labels each session, so that the starter never ends another client's.
 */
final class ServerSessions {
    private static final Log LOG = LogFactory.getLog(ServerSessions.class);
    /** Limits the lost sessions that wait to be killed. It is far above the size of a usual connection pool. */
    private static final int MAX_LOST = 1024;
    private static final String POSTGRESQL_LABEL = Inbox.ON_PRIMARY + "SELECT 1 FROM pg_advisory_xact_lock(?)";
    private static final String POSTGRESQL_HOLDER =
            " FROM pg_locks WHERE locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = ?";
    private static final String POSTGRESQL_END = Inbox.ON_PRIMARY + "SELECT pg_terminate_backend(pid)" + POSTGRESQL_HOLDER;
    private static final String POSTGRESQL_WORKING = Inbox.ON_PRIMARY
            + "SELECT 1 FROM pg_stat_activity WHERE pid IN (SELECT pid" + POSTGRESQL_HOLDER + ")"
            + " AND (state LIKE 'idle%' AND state_change < clock_timestamp() - interval '4 seconds') IS NOT TRUE";
    private static final String MYSQL_PREFIX = "checkback." + UUID.randomUUID() + ".";
    private static final String MYSQL_LABEL = "SELECT CONNECTION_ID(),"
            + " COALESCE(IS_USED_LOCK(CONCAT(?, CONNECTION_ID())), GET_LOCK(CONCAT(?, CONNECTION_ID()), 0))";
    private static final String MYSQL_WORKING = "SELECT 1 FROM information_schema.processlist"
            + " WHERE id = IS_USED_LOCK(?) AND (command <> 'Sleep' OR time < 4)";

    /** Identifies a session by the number of the lock that it holds. The shard is null if the DataSource chose it. */
    record Label(String shard, long number) {}

    private final Database database;
    private final Set<Label> lost = ConcurrentHashMap.newKeySet();
    private volatile boolean isSupported = true;

    ServerSessions(Database database) {
        this.database = database;
    }

    /**
     * Labels the current transaction's session with a lock. If the server does not support or allow that lock, the
     * first call throws, and later calls return null.
     */
    Label label(String shard) {
        if (!isSupported) {
            return null;
        }
        try {
            return new Label(shard, takeLock());
        } catch (DataAccessException failure) {
            if (SqlErrors.isUnsupported(failure)) {
                isSupported = false;
                LOG.warn("the inbox cannot detect silent connections: give the JDBC driver a socketTimeout", failure);
            }
            throw failure;
        }
    }

    /** Returns true if the session runs a statement, or has just finished one. */
    boolean isWorking(Label label) {
        var rows = database.dialect() == Dialect.POSTGRESQL
                ? database.jdbc().queryForList(POSTGRESQL_WORKING, label.number())
                : database.jdbc().queryForList(MYSQL_WORKING, MYSQL_PREFIX + label.number());
        return !rows.isEmpty();
    }

    void markLost(Label label) {
        if (lost.size() < MAX_LOST) {
            lost.add(label);
        }
    }

    /** Ends the lost sessions of the current transaction's shard. */
    void endLost(String shard) {
        for (var label : lost) {
            if (!Objects.equals(label.shard(), shard) || !lost.remove(label)) {
                continue;
            }
            try {
                end(label.number());
            } catch (DataAccessException failure) {
                if (SqlErrors.isUnreachable(failure)) {
                    markLost(label);
                }
                throw failure;
            }
        }
    }

    private long takeLock() {
        if (database.dialect() == Dialect.MYSQL) {
            return database.jdbc().queryForObject(MYSQL_LABEL, (row, index) -> row.getLong(1), MYSQL_PREFIX, MYSQL_PREFIX);
        }
        long number = ThreadLocalRandom.current().nextLong(Long.MAX_VALUE);
        database.jdbc().queryForList(POSTGRESQL_LABEL, number);
        return number;
    }

    private void end(long number) {
        var jdbc = database.jdbc();
        if (database.dialect() == Dialect.POSTGRESQL) {
            jdbc.queryForList(POSTGRESQL_END, number);
        } else if (jdbc.queryForObject("SELECT IS_USED_LOCK(?)", Long.class, MYSQL_PREFIX + number) != null) {
            jdbc.execute("KILL " + number);
        }
    }
}
