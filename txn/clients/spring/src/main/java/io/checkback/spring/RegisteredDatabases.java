package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HashSet;
import java.util.HexFormat;
import java.util.List;
import java.util.Set;
import org.springframework.jdbc.core.JdbcTemplate;

/** The hexadecimal ids of the databases in which a checker has registered a group. This class is thread-safe. */
final class RegisteredDatabases {
    /** Limits the cached ids. A database beyond the limit still works, but costs one more query for each message. */
    private static final int MAX_IDS = 4096;
    private static final String SELECT_ID = Inbox.ON_PRIMARY + "SELECT d.id FROM checkback_database d";
    private static final String SELECT_REGISTRATION = SELECT_ID + ", checkback_cleaned c WHERE c.producer_group = ?";

    private final String group;
    private volatile Set<String> ids = Set.of();

    RegisteredDatabases(String group) {
        this.group = group;
    }

    /** Returns null unless exactly one database is known. */
    String onlyId() {
        var known = ids;
        return known.size() == 1 ? known.iterator().next() : null;
    }

    /** Returns the id of the current transaction's database, and fails if the group is not registered there. */
    String currentId(JdbcTemplate jdbc) {
        var current = select(jdbc, SELECT_ID);
        if (!current.isEmpty() && ids.contains(current.get(0))) {
            return current.get(0);
        }
        var registered = select(jdbc, SELECT_REGISTRATION, (Object) group.getBytes(UTF_8));
        if (registered.isEmpty()) {
            throw new CheckbackException("no checker has registered the group " + group
                    + ": start `txn-checker --group " + group + " --database URL` on this database");
        }
        remember(registered.get(0));
        return registered.get(0);
    }

    private synchronized void remember(String id) {
        if (ids.size() < MAX_IDS) {
            var extended = new HashSet<>(ids);
            extended.add(id);
            ids = extended;
        }
    }

    private static List<String> select(JdbcTemplate jdbc, String sql, Object... arguments) {
        return jdbc.query(sql, (row, index) -> HexFormat.of().formatHex(row.getBytes(1)), arguments);
    }
}
