package io.checkback.spring;

import java.sql.SQLException;
import java.util.Set;
import java.util.function.Predicate;

/** Classifies a failure by the SQL errors among its causes, because each framework wraps them differently. */
final class SqlErrors {
    private SqlErrors() {}

    /** The database ended the transaction in favour of a concurrent one. MySQL's deadlock has the state 40001. */
    static boolean isConflict(Throwable failure) {
        return hasState(failure, "40001") || hasState(failure, "40P01") || hasMySqlCode(failure, Set.of(1020, 3101))
                // Group Replication aborts a commit with 1180, which stands for any error of InnoDB.
                || has(failure, error -> error.getErrorCode() == 1180 && error.toString().contains("Lock deadlock"));
    }

    static boolean isReadOnly(Throwable failure) {
        return hasState(failure, "25006") || hasMySqlCode(failure, Set.of(1290, 1792, 1836));
    }

    /** PostgreSQL cannot close the guard's cursor, because its transaction has ended or failed. */
    static boolean isGuardMissing(Throwable failure) {
        return hasState(failure, "34000") || hasState(failure, "25P02");
    }

    private static boolean hasState(Throwable failure, String prefix) {
        return has(failure, error -> error.getSQLState() != null && error.getSQLState().startsWith(prefix));
    }

    private static boolean hasMySqlCode(Throwable failure, Set<Integer> codes) {
        return has(failure, error -> codes.contains(error.getErrorCode()));
    }

    private static boolean has(Throwable failure, Predicate<SQLException> test) {
        return Causes.of(failure).anyMatch(cause -> cause instanceof SQLException error && test.test(error));
    }
}
