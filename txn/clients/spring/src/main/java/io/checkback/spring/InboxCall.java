package io.checkback.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.function.Consumer;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;

/** One call of an {@link InboxDatabase} or a handler. The {@link Watchdog} abandons an expired one, which then does not commit. */
final class InboxCall {
    /** The time for the inbox's own statements before a handler, and for those after it. */
    private static final Duration STEP_TIMEOUT = Duration.ofSeconds(10);
    private static final Log LOG = LogFactory.getLog(InboxCall.class);

    static final class AbandonedException extends CheckbackException {
        private static final long serialVersionUID = 1;

        AbandonedException() {
            super("the handler or its commit has exceeded its timeout");
        }
    }

    /** The watchdog limits this call. Only the calling thread uses this field. */
    boolean isSupervised;
    volatile boolean isInserting;
    volatile boolean hasRunHandler;
    /** The handler has returned or thrown before its timeout. */
    volatile boolean hasHandlerEndedInTime;
    /** The handler's transaction has not committed, and its connection has outlived it. */
    volatile boolean hasRolledBack;
    private final Consumer<InboxCall> onAbandon;
    private volatile long expiresAtNanos = System.nanoTime() + STEP_TIMEOUT.toNanos();
    private volatile boolean isAbandoned;
    /** The transaction's connection. Null before it is known, and once it may be back in the pool. */
    private Connection connection;

    InboxCall(Consumer<InboxCall> onAbandon) {
        this.onAbandon = onAbandon;
    }

    /** Returns the call of a handler that has no transaction. */
    static InboxCall ofHandler(Duration timeout) {
        var call = new InboxCall(abandoned -> {});
        call.hasRunHandler = true;
        call.expiresAtNanos = System.nanoTime() + timeout.toNanos();
        return call;
    }

    boolean isExpired() {
        return System.nanoTime() - expiresAtNanos > 0;
    }

    /** Gives the call up, and returns its failure. */
    RuntimeException abandon() {
        isAbandoned = true;
        RuntimeException failure = hasRunHandler
                ? new AbandonedException()
                : new DatabaseUnavailableException("the database does not respond", null, isInserting);
        try {
            onAbandon.accept(this);
        } catch (RuntimeException further) {
            failure.addSuppressed(further);
        }
        return failure;
    }

    /** Wraps an Error, or a checked exception of another JVM language. */
    RuntimeException asFailure(Throwable thrown) {
        if (thrown instanceof RuntimeException unchecked) {
            return unchecked;
        }
        return hasRunHandler
                ? new CheckbackException("the handler has thrown " + thrown, thrown)
                : new DatabaseUnavailableException("the inbox has failed", thrown);
    }

    /** After a failure, says whether the connection was lost or the commit may have happened. A slow handler leaves no doubt. */
    boolean isInDoubt() {
        return hasHandlerEndedInTime && !hasRolledBack;
    }

    /** Allows this time and one step from now. */
    void extend(Duration duration) {
        if (isAbandoned) {
            throw new DatabaseUnavailableException("the database has responded too late", null);
        }
        expiresAtNanos = System.nanoTime() + duration.plus(STEP_TIMEOUT).toNanos();
    }

    synchronized void setConnection(Connection next) {
        connection = next;
    }

    synchronized void abortConnection(Consumer<Connection> afterAbort) {
        try {
            if (connection != null) {
                connection.abort(Runnable::run);
                afterAbort.accept(connection);
            }
        } catch (SQLException | RuntimeException failure) {
            LOG.debug("the connection was not aborted", failure);
        }
    }
}
