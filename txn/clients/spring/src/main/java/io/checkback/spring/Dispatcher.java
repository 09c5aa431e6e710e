package io.checkback.spring;

import io.checkback.spring.DeliveryObserver.Outcome;
import io.checkback.spring.InboxDatabase.Commit;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.Deque;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;

/** Divides received messages into calls of the handler, and decides what follows a failure. */
final class Dispatcher {
    private static final Log LOG = LogFactory.getLog(Dispatcher.class);
    /** Without a growing delay, the backlog of a shard that is down would keep all workers busy. */
    private static final Duration MAX_RETURN_DELAY = Duration.ofMinutes(1);
    private static final int MAX_SUSPECTS = 1024;

    /** A received message, and what has become of it. */
    static final class Delivery {
        final ReceivedMessage message;
        final int queue;
        /** The messages of one scope run in their order. It is the queue or the order key, and null if any order will do. */
        final String orderScope;
        Outcome outcome = Outcome.POSTPONED;
        /** Null unless the message has had its turn and failed, or its handler has asked for a retry. */
        RuntimeException failure;
        Duration duration = Duration.ZERO;
        Duration returnDelay = Duration.ofSeconds(1);
        /** Null without an inbox, or if the message cannot be handled. */
        private InboxDatabase database;
        private InboxRow row;
        /** Why the message cannot be handled, or null. */
        private RuntimeException rejection;
        private boolean hasStarted;
        private boolean isWithdrawn;

        Delivery(ReceivedMessage message, int queue, boolean isOrderedByQueue) {
            this.message = message;
            this.queue = queue;
            this.orderScope = isOrderedByQueue ? Integer.toString(queue) : message.orderKey();
        }

        boolean sharesScopeWith(Delivery other) {
            return orderScope != null && orderScope.equals(other.orderScope);
        }

        /** Returns true unless the message's turn has come. The dispatcher then leaves it out. */
        synchronized boolean withdraw() {
            isWithdrawn = !hasStarted;
            return isWithdrawn;
        }

        synchronized boolean hasStarted() {
            return hasStarted;
        }

        private synchronized boolean start() {
            hasStarted = !isWithdrawn;
            return hasStarted;
        }
    }

    private final ConsumerOptions options;
    /** Null for a handler that runs at least once. */
    private final Inbox inbox;
    private final Duration handlerTimeout;
    private final Consumer<List<ReceivedMessage>> handler;
    private final TracePropagation tracing;
    /** The ids of the messages whose first try has ended in doubt, and that are being tried again. */
    private final Deque<String> suspects = new ArrayDeque<>();

    Dispatcher(ConsumerOptions options, Inbox inbox, Duration handlerTimeout, Consumer<List<ReceivedMessage>> handler,
            TracePropagation tracing) {
        this.options = options;
        this.inbox = inbox;
        this.handlerTimeout = handlerTimeout;
        this.handler = handler;
        this.tracing = tracing;
    }

    /** With shards it is always true, because only the messages name them. */
    boolean hasDatabase() {
        if (inbox == null) {
            return true;
        }
        // This gives each shard that is down its checks.
        inbox.knownDatabases().forEach(Dispatcher::isAvailable);
        return inbox.onlyDatabase() == null || isAvailable(inbox.onlyDatabase());
    }

    Duration outageDuration() {
        return inbox == null || inbox.onlyDatabase() == null ? Duration.ZERO : inbox.onlyDatabase().outage.duration();
    }

    Duration handlerTimeout() {
        return handlerTimeout;
    }

    /** Sets the outcome of each delivery. The calls for one receive share the order scopes that have an unfinished message. */
    void deliver(List<Delivery> deliveries, Set<String> stoppedScopes, BooleanSupplier isStopping) {
        var round = new Round(partition(deliveries), stoppedScopes);
        while (!round.batches.isEmpty()) {
            var batch = round.batches.pop().stream().filter(round::start).toList();
            if (!batch.isEmpty() && !isStopping.getAsBoolean()) {
                round.run(batch);
            }
            if (!round.unconfirmed.isEmpty()) {
                var database = round.unconfirmed.keySet().iterator().next().database;
                var next = round.batches.peek();
                // If a failover has lost a message's commit, its successor must not commit first.
                if (options.ordered() || next == null || next.get(0).database != database || round.followsUnconfirmed(next)) {
                    round.confirm(database);
                }
            }
        }
    }

    private Deque<List<Delivery>> partition(List<Delivery> deliveries) {
        for (var delivery : deliveries) {
            try {
                options.requireSubscribed(delivery.message.tag());
                if (inbox != null) {
                    delivery.row = inbox.rowOf(options.group(), delivery.message);
                    delivery.database = inbox.databaseOf(delivery.message);
                }
            } catch (RuntimeException failure) {
                delivery.rejection = failure;
            }
        }
        var sorted = new ArrayList<>(deliveries);
        if (!options.ordered() && !hasScopeInSeveralDatabases(deliveries)) {
            sorted.sort(Comparator.comparingInt(it -> System.identityHashCode(it.database)));
        }
        var batches = new ArrayDeque<List<Delivery>>();
        for (var delivery : sorted) {
            var last = batches.peekLast();
            if (last == null || delivery.rejection != null || last.get(0).rejection != null
                    || last.get(0).database != delivery.database || last.size() == options.batchSize()) {
                batches.add(new ArrayList<>());
            }
            batches.getLast().add(delivery);
        }
        return batches;
    }

    /** Sorting by database could then swap two messages of that scope. */
    private static boolean hasScopeInSeveralDatabases(List<Delivery> deliveries) {
        var firstOfScope = new HashMap<String, Delivery>();
        for (var delivery : deliveries) {
            var first = delivery.orderScope == null ? null : firstOfScope.putIfAbsent(delivery.orderScope, delivery);
            if (first != null && first.database != delivery.database) {
                return true;
            }
        }
        return false;
    }

    private static boolean isAvailable(InboxDatabase database) {
        return !database.outage.lasts(() -> database.supervise(database::check));
    }

    private synchronized boolean isSecondFailure(String id) {
        if (suspects.remove(id)) {
            return true;
        }
        suspects.add(id);
        if (suspects.size() > MAX_SUSPECTS) {
            suspects.pop();
        }
        return false;
    }

    /** The state of one call of {@link #deliver}. The unconfirmed commits are all in one database. */
    private final class Round {
        final Deque<List<Delivery>> batches;
        final Map<Delivery, Commit> unconfirmed = new LinkedHashMap<>();
        final Set<String> stoppedScopes;

        Round(Deque<List<Delivery>> batches, Set<String> stoppedScopes) {
            this.batches = batches;
            this.stoppedScopes = stoppedScopes;
        }

        boolean followsUnconfirmed(List<Delivery> batch) {
            return batch.stream().anyMatch(later -> unconfirmed.keySet().stream().anyMatch(later::sharesScopeWith));
        }

        boolean start(Delivery delivery) {
            boolean isHeldBack = delivery.orderScope != null && stoppedScopes.contains(delivery.orderScope);
            if (isHeldBack || !delivery.start()) {
                stop(delivery, Outcome.POSTPONED);
                return false;
            }
            return true;
        }

        void run(List<Delivery> batch) {
            var first = batch.get(0);
            if (first.rejection != null) {
                fail(first, first.rejection);
                return;
            }
            if (first.database != null && !isAvailable(first.database)) {
                postpone(batch);
                return;
            }
            Runnable effect = () -> handler.accept(batch.stream().map(it -> it.message.copyForHandler()).toList());
            long beganNanos = System.nanoTime();
            if (inbox == null) {
                runWithoutTransaction(batch, effect);
            } else {
                commit(batch, effect);
            }
            batch.forEach(it -> it.duration = Duration.ofNanos(System.nanoTime() - beganNanos));
        }

        private void runWithoutTransaction(List<Delivery> batch, Runnable effect) {
            try {
                InboxCall.runWithin(handlerTimeout, () -> tracing.runInContext(batch.get(0).message, () -> {
                    effect.run();
                    return null;
                }));
                batch.forEach(it -> it.outcome = Outcome.HANDLED);
            } catch (RuntimeException failure) {
                retryOrFail(batch, failure, false);
            }
        }

        private void commit(List<Delivery> batch, Runnable effect) {
            var first = batch.get(0);
            var rows = batch.stream().map(it -> it.row).toList();
            var call = new InboxCall();
            try {
                var commit = first.database.supervise(call, () -> tracing.runInContext(
                        first.message, () -> first.database.commit(call, inbox.definition(), rows, effect)));
                batch.forEach(it -> unconfirmed.put(it, commit));
            } catch (DatabaseUnavailableException outage) {
                if (outage.isRowLocked) {
                    postpone(batch);
                } else {
                    beginOutage(batch, outage);
                }
            } catch (RuntimeException failure) {
                if (!SqlErrors.isReadOnly(failure) || passesCheck(batch)) {
                    retryOrFail(batch, failure, call.isInDoubt());
                }
            }
        }

        void confirm(InboxDatabase database) {
            var commits = new LinkedHashMap<>(unconfirmed);
            unconfirmed.clear();
            var rows = commits.keySet().stream().map(it -> it.row).toList();
            Set<ByteBuffer> keys;
            try {
                keys = database.supervise(call -> database.confirm(call, rows, commits.values()));
            } catch (RuntimeException outage) {
                beginOutage(List.copyOf(commits.keySet()), outage);
                return;
            }
            var missing = new ArrayList<Delivery>();
            commits.forEach((delivery, commit) -> {
                if (keys.contains(ByteBuffer.wrap(delivery.row.rowKey()))) {
                    delivery.outcome = commit.isNew() ? Outcome.HANDLED : Outcome.DUPLICATE;
                } else {
                    missing.add(delivery);
                }
            });
            if (!missing.isEmpty()) {
                retryOrFail(missing, new CheckbackException(Inbox.NOT_COMMITTED), true);
            }
        }

        /** A switchover fails a handler although its connection lives. If the check fails, too, an outage begins. */
        private boolean passesCheck(List<Delivery> batch) {
            var database = batch.get(0).database;
            try {
                database.supervise(database::check);
                return true;
            } catch (RuntimeException outage) {
                beginOutage(batch, outage);
                return false;
            }
        }

        private void retryOrFail(List<Delivery> batch, RuntimeException failure, boolean isInDoubt) {
            var first = batch.get(0);
            if (batch.size() == 1) {
                if (!isInDoubt || Causes.chosenOutcome(failure) != null || isSecondFailure(first.message.id())) {
                    fail(first, failure);
                    return;
                }
                // Only another try tells an outage, or a commit that has happened, from a message that breaks its connection.
                LOG.warn("message " + first.message.id() + " failed and is tried again at once: " + failure);
            }
            // Each half with a message that hangs would wait for the whole timeout again.
            int size = failure instanceof InboxCall.AbandonedException ? 1 : Math.min((batch.size() + 1) / 2, options.batchSize());
            for (int end = batch.size(); end > 0; end -= size) {
                batches.push(batch.subList(Math.max(0, end - size), end));
            }
        }

        private void fail(Delivery delivery, RuntimeException failure) {
            delivery.failure = failure;
            stop(delivery, Causes.chosenOutcome(failure) instanceof RetryAfterException ? Outcome.POSTPONED : Outcome.FAILED);
        }

        private void beginOutage(List<Delivery> batch, RuntimeException cause) {
            if (batch.get(0).database.outage.record()) {
                LOG.warn("group " + options.group() + " waits for the database: " + cause.getMessage(), cause.getCause());
            }
            postpone(batch);
        }

        private void postpone(List<Delivery> batch) {
            for (var delivery : batch) {
                delivery.returnDelay = delivery.database.outage.pause(MAX_RETURN_DELAY);
                stop(delivery, Outcome.POSTPONED);
            }
        }

        /** Ends a delivery without its effect. The later messages of its order scope wait. */
        private void stop(Delivery delivery, Outcome outcome) {
            delivery.outcome = outcome;
            if (delivery.orderScope != null) {
                stoppedScopes.add(delivery.orderScope);
            }
        }
    }
}
