package io.checkback.spring;

import java.time.Duration;
import java.util.List;
import java.util.function.Consumer;

/**
 * The application's code for a consumer's messages, and the transaction in which it runs.
 *
 * @param inbox null for a handler that runs at least once
 */
record Handler(Inbox inbox, Duration timeout, Consumer<List<ReceivedMessage>> function, TracePropagation tracing) {
    /** With shards it is always true, because only the messages name them. */
    boolean hasDatabase() {
        if (inbox == null) {
            return true;
        }
        // This gives each shard that is down its checks.
        inbox.knownDatabases().forEach(InboxDatabase::isAvailable);
        return inbox.onlyDatabase() == null || inbox.onlyDatabase().isAvailable();
    }

    Duration outageDuration() {
        return inbox == null || inbox.onlyDatabase() == null ? Duration.ZERO : inbox.onlyDatabase().outage.duration();
    }

    /** Returns null without an inbox. */
    InboxDatabase.CommitResult call(InboxCall call, Batch batch) {
        var first = batch.tasks().get(0);
        if (first.defect != null) {
            throw first.defect;
        }
        Runnable effect = () -> function.accept(batch.tasks().stream().map(it -> it.message.copyForHandler()).toList());
        if (inbox == null) {
            return tracing.runInContext(first.message, () -> {
                effect.run();
                if (call.isExpired()) {
                    throw new InboxCall.AbandonedException();
                }
                return null;
            });
        }
        try {
            return tracing.runInContext(first.message, () -> first.database.commit(call, inbox.definition(), batch.rows(), effect));
        } catch (DatabaseUnavailableException outage) {
            throw outage;
        } catch (RuntimeException failure) {
            if (SqlErrors.isReadOnly(failure)) {
                // A switchover fails a handler although its connection lives. If the check fails, too, an outage begins.
                first.database.check(call);
            }
            throw failure;
        }
    }
}
