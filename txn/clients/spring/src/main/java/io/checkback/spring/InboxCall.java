package io.checkback.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;

/** One call of an {@link InboxDatabase} or a handler. A consumer abandons it once it has expired, and then it does not commit. */
final class InboxCall {
    /** The time for the inbox's own statements before a handler, and for those after it. */
    private static final Duration STEP_TIMEOUT = Duration.ofSeconds(10);
    /** Each abandoned call keeps a thread. Beyond this limit, consumers wait for theirs. */
    private static final Semaphore ABANDONED_CALLS = new Semaphore(64);
    private static final Log LOG = LogFactory.getLog(InboxCall.class);

    static final class AbandonedException extends CheckbackException {
        private static final long serialVersionUID = 1;

        AbandonedException() {
            super("the handler or its commit has exceeded its timeout");
        }
    }

    volatile boolean isInserting;
    volatile boolean hasRunHandler;
    /** The handler has returned or thrown before its timeout. */
    volatile boolean hasHandlerEndedInTime;
    /** The handler's transaction has not committed, and its connection has outlived it. */
    volatile boolean hasRolledBack;
    private volatile long expiresAtNanos = System.nanoTime() + STEP_TIMEOUT.toNanos();
    private volatile boolean isAbandoned;
    /** The transaction's connection. Null before it is known, and once it may be back in the pool. */
    private Connection connection;

    /** Supervises a handler that has no transaction. */
    static void runWithin(Duration timeout, Supplier<Object> handler) {
        var call = new InboxCall();
        call.hasRunHandler = true;
        call.expiresAtNanos = System.nanoTime() + timeout.toNanos();
        call.supervise(handler, () -> {});
    }

    /** Runs the work in another thread, and throws once this call has expired. It does not interrupt that thread. */
    <T> T supervise(Supplier<T> work, Runnable onAbandon) {
        var result = Background.start(work);
        while (true) {
            try {
                return result.get(Math.max(expiresAtNanos - System.nanoTime(), 100_000_000), TimeUnit.NANOSECONDS);
            } catch (ExecutionException failure) {
                if (failure.getCause() instanceof RuntimeException unchecked) {
                    throw unchecked;
                }
                throw hasRunHandler
                        ? new CheckbackException("the handler has thrown " + failure.getCause(), failure.getCause())
                        : new DatabaseUnavailableException("the inbox has failed", failure.getCause());
            } catch (TimeoutException | InterruptedException notYet) {
                if (System.nanoTime() - expiresAtNanos > 0 && ABANDONED_CALLS.tryAcquire()) {
                    result.whenComplete((value, failure) -> ABANDONED_CALLS.release());
                    isAbandoned = true;
                    onAbandon.run();
                    throw hasRunHandler
                            ? new AbandonedException()
                            : new DatabaseUnavailableException("the database does not respond", null, isInserting);
                }
            }
        }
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
