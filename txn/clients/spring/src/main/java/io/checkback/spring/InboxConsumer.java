package io.checkback.spring;

import io.checkback.spring.BrokerClient.Receipt;
import io.checkback.spring.DeliveryObserver.Outcome;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.util.Assert;

/** Receives, renews and acknowledges the messages of one topic. A new group starts at the oldest message. */
public final class InboxConsumer implements AutoCloseable {
    private static final Log LOG = LogFactory.getLog(InboxConsumer.class);
    /** A worker receives as many messages as it has lately handled in this time, so slow handlers share a backlog. */
    private static final Duration RECEIVE_TARGET = Duration.ofMillis(100);
    /** A message that has waited this long behind a slow handler returns to the broker, where another worker may be free. */
    private static final Duration MAX_QUEUE_TIME = Duration.ofSeconds(1);
    /** The pause after a failure of the broker, and before a message that has not had its turn comes again. */
    private static final Duration BACKOFF = Duration.ofSeconds(1);
    private static final Duration HEARTBEAT_INTERVAL = Duration.ofSeconds(10);
    private static final Duration UNHEALTHY_AFTER = Duration.ofSeconds(3);
    /** A close waits this much longer than the handler's timeout, for the commit, its confirmation and the acknowledgement. */
    private static final Duration CLOSE_MARGIN = Duration.ofSeconds(10);

    final ConsumerOptions options;
    private final InboxConsumerFactory factory;
    private final Dispatcher dispatcher;
    private final Duration invisibleTime;
    private final BrokerClient broker;
    private final Set<Receipt> unsettled = ConcurrentHashMap.newKeySet();
    private final CountDownLatch stopping = new CountDownLatch(1);
    private final CountDownLatch workers;
    private volatile Runnable stopHeartbeats;
    private volatile boolean hasJoined;
    /** Null while the broker responds. */
    private volatile String brokerProblem;

    InboxConsumer(InboxConsumerFactory factory, ConsumerOptions options, Dispatcher dispatcher) {
        this.factory = factory;
        this.options = options;
        this.dispatcher = dispatcher;
        this.invisibleTime = factory.properties.invisibleTimeOrDefault();
        this.broker = new BrokerClient(factory.properties, options);
        this.workers = new CountDownLatch(options.concurrency());
    }

    /** Throws if the broker rejects the consumer. If the broker is unreachable, the consumer connects later. */
    public void start() {
        Assert.state(stopHeartbeats == null && !isStopping(), "a consumer starts only once: create a new one");
        for (var other : factory.running) {
            // At each start and stop, one of them would run alone for a moment, and skip the other's messages.
            boolean sharesPosition = other.options.group().equals(options.group()) && other.options.topic().equals(options.topic());
            Assert.state(!sharesPosition || other.options.tagSet().equals(options.tagSet()), "another consumer of group "
                    + options.group() + " has different tags: use one consumer for all tags, or different groups");
        }
        try {
            join();
        } catch (BrokerClient.UnreachableException outage) {
            reportBroker(outage);
        } catch (RuntimeException rejection) {
            broker.close();
            throw new CheckbackException("cannot start group " + options.group() + ": " + rejection.getMessage(), rejection);
        }
        LOG.info("consuming " + options.topic() + " as group " + options.group());
        factory.running.add(this);
        stopHeartbeats = Background.repeat(HEARTBEAT_INTERVAL, () -> attempt("send a heartbeat", broker::heartbeat));
        for (int number = 0; number < options.concurrency(); number++) {
            // These threads keep an application without a web server alive.
            var thread = new Thread(this::work, "checkback-" + options.group() + "-" + number);
            thread.setDaemon(false);
            thread.start();
        }
    }

    /** Stops receiving, and waits for running handlers, up to their timeout plus ten seconds. Unfinished messages use no attempt. */
    @Override
    public void close() {
        stopping.countDown();
        if (factory.running.remove(this)) {
            if (!Background.endsWithin(workers, dispatcher.handlerTimeout().plus(CLOSE_MARGIN))) {
                LOG.warn("group " + options.group() + " did not stop in time: unacknowledged messages will come again");
                var unfinished = List.copyOf(unsettled);
                unsettled.clear();
                Background.forEach(unfinished, receipt -> hide(receipt, BACKOFF, true));
            }
            stopHeartbeats.run();
            attempt("leave", broker::leave);
            broker.close();
        }
    }

    Optional<String> problem() {
        boolean lacksDatabase = dispatcher.outageDuration().compareTo(UNHEALTHY_AFTER) > 0;
        return Optional.ofNullable(lacksDatabase ? "waits for the database" : brokerProblem);
    }

    private boolean isStopping() {
        return stopping.getCount() == 0;
    }

    private void join() {
        broker.queryRoute();
        broker.heartbeat();
        hasJoined = true;
    }

    private void work() {
        int count = 1;
        while (!isStopping()) {
            try {
                // Another consumer of the group may still reach the database.
                if (!dispatcher.hasDatabase()) {
                    Background.endsWithin(stopping, RECEIVE_TARGET);
                    continue;
                }
                if (!hasJoined) {
                    join();
                }
                var receipts = broker.receive(options.batchSize() > 1 ? options.batchSize() : count);
                brokerProblem = null;
                if (!receipts.isEmpty()) {
                    long beganNanos = System.nanoTime();
                    deliver(receipts);
                    long fitting = receipts.size() * RECEIVE_TARGET.toNanos() / Math.max(System.nanoTime() - beganNanos, 1);
                    count = (int) Math.max(1, Math.min(fitting, Math.min(2 * receipts.size(), ConsumerOptions.MAX_BATCH_SIZE)));
                }
            } catch (RuntimeException | Error failure) {
                reportBroker(failure);
                Background.endsWithin(stopping, BACKOFF);
            }
        }
        workers.countDown();
    }

    private void reportBroker(Throwable failure) {
        if (brokerProblem == null) {
            LOG.warn("group " + options.group() + " cannot receive messages of " + options.topic() + ": " + failure);
        }
        brokerProblem = "waits for the broker at " + factory.properties.broker();
    }

    private void deliver(List<Receipt> receipts) {
        var isolated = isolated(receipts);
        var fresh = receipts.stream().filter(it -> !isolated.contains(it)).toList();
        var stoppedScopes = new HashSet<String>();
        unsettled.addAll(receipts);
        var stopRenewals = Background.repeat(invisibleTime.dividedBy(3), () -> Background.forEach(receipts, this::renew));
        var stopWithdrawals = Background.repeat(MAX_QUEUE_TIME, () -> {
            // The messages stay until a handler has started, so that each receive makes progress.
            if (receipts.stream().anyMatch(it -> it.delivery.hasStarted())) {
                Background.forEach(receipts, this::withdraw);
            }
        });
        try {
            Background.forEach(isolated, receipt -> renew(receipt, true));
            handleAndSettle(fresh, stoppedScopes);
            for (var receipt : isolated) {
                renew(receipt, false);
                handleAndSettle(List.of(receipt), stoppedScopes);
            }
        } finally {
            stopRenewals.run();
            stopWithdrawals.run();
            receipts.forEach(unsettled::remove);
        }
    }

    /**
     * A message that has come again may be one that kills the process. It runs alone while the others of its kind are
     * suspended, so that they do not become dead letters with it. These run last, and so do the later ones of their keys.
     */
    private List<Receipt> isolated(List<Receipt> receipts) {
        if (options.ordered() || receipts.size() == 1) {
            return List.of();
        }
        var isolated = new ArrayList<Receipt>();
        for (var receipt : receipts) {
            var delivery = receipt.delivery;
            if (delivery.message.attempt() > 1 || isolated.stream().anyMatch(it -> it.delivery.sharesScopeWith(delivery))) {
                isolated.add(receipt);
            }
        }
        return isolated;
    }

    private void handleAndSettle(List<Receipt> receipts, Set<String> stoppedScopes) {
        dispatcher.deliver(receipts.stream().map(it -> it.delivery).toList(), stoppedScopes, this::isStopping);
        var done = new ArrayList<Receipt>();
        var returned = new ArrayList<Receipt>();
        for (var receipt : receipts) {
            synchronized (receipt) {
                if (!unsettled.remove(receipt)) {
                    continue;
                }
            }
            var delivery = receipt.delivery;
            for (var observer : factory.observers) {
                attempt("call an observer",
                        () -> observer.afterDelivery(options.group(), delivery.message, delivery.outcome, delivery.duration));
            }
            (delivery.outcome == Outcome.HANDLED || delivery.outcome == Outcome.DUPLICATE ? done : returned).add(receipt);
        }
        if (!done.isEmpty()) {
            attempt("acknowledge messages", () -> broker.acknowledge(done));
        }
        Background.forEach(returned, this::giveBack);
    }

    private void giveBack(Receipt receipt) {
        var delivery = receipt.delivery;
        if (delivery.failure == null) {
            hide(receipt, delivery.returnDelay, true);
            return;
        }
        if (delivery.outcome == Outcome.FAILED) {
            LOG.error("message " + delivery.message.id() + " of " + options.topic() + " (queue " + delivery.queue + ", offset "
                    + receipt.offset + ", attempt " + delivery.message.attempt() + ") was not handled by group " + options.group(),
                    delivery.failure);
        }
        var report = FailureReport.of(delivery.failure, options.ordered(), factory.properties);
        attempt("change an invisible time", () -> broker.report(receipt, report));
    }

    private void withdraw(Receipt receipt) {
        synchronized (receipt) {
            if (receipt.delivery.withdraw() && unsettled.remove(receipt)) {
                hide(receipt, BACKOFF, true);
            }
        }
    }

    private void renew(Receipt receipt) {
        synchronized (receipt) {
            renew(receipt, receipt.isSuspended);
        }
    }

    private void renew(Receipt receipt, boolean suspend) {
        synchronized (receipt) {
            if (unsettled.contains(receipt)) {
                hide(receipt, invisibleTime, suspend);
            }
        }
    }

    private void hide(Receipt receipt, Duration duration, boolean suspend) {
        attempt("change an invisible time", () -> broker.hide(receipt, duration, suspend));
    }

    private void attempt(String action, Runnable call) {
        try {
            call.run();
        } catch (RuntimeException failure) {
            LOG.warn("group " + options.group() + " cannot " + action + ": " + failure);
        }
    }
}
