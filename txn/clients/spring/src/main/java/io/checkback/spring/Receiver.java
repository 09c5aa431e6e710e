package io.checkback.spring;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;

/** Keeps one receive open while a consumer's buffer has room. */
final class Receiver {
    private static final Log LOG = LogFactory.getLog(Receiver.class);
    /** Keeps the consumer from spinning while the broker is down. */
    private static final Duration RECEIVE_BACKOFF = Duration.ofSeconds(1);
    /** How often a consumer without a database looks whether that has returned. */
    private static final Duration OUTAGE_POLL_INTERVAL = Duration.ofMillis(100);

    final BrokerHealth health;
    private final CheckbackProperties properties;
    private final ConsumerOptions options;
    private final Handler handler;
    private final BrokerClient broker;
    private final Buffer buffer;
    private boolean hasJoined;

    Receiver(CheckbackProperties properties, ConsumerOptions options, Handler handler, BrokerClient broker, Buffer buffer) {
        this.health = new BrokerHealth(properties.broker());
        this.properties = properties;
        this.options = options;
        this.handler = handler;
        this.broker = broker;
        this.buffer = buffer;
    }

    void join() {
        broker.queryRoute();
        broker.heartbeat();
        hasJoined = true;
    }

    /** Runs until the buffer is closed. {@code stopping} ends its pauses. */
    void run(CountDownLatch stopping) {
        for (int count = buffer.awaitRoom(); count > 0; count = buffer.awaitRoom()) {
            try {
                // Another consumer of the group may still reach the database.
                if (handler.hasDatabase()) {
                    receive(count);
                } else {
                    Background.endsWithin(stopping, OUTAGE_POLL_INTERVAL);
                }
            } catch (RuntimeException | Error failure) {
                noteFailure(failure);
                Background.endsWithin(stopping, RECEIVE_BACKOFF);
            }
        }
    }

    void noteFailure(Throwable failure) {
        if (health.recordFailure(failure)) {
            LOG.warn("group " + options.group() + " cannot receive messages of " + options.topic() + ": " + failure);
        }
    }

    private void receive(int count) {
        if (!hasJoined) {
            join();
        }
        long renewAtNanos = Reporter.nextRenewalNanos(properties);
        var tasks = broker.receive(count);
        health.recordSuccess();
        for (var task : tasks) {
            task.renewAtNanos = renewAtNanos;
            task.maxBatchSize = options.batchSize();
        }
        buffer.add(Run.divide(tasks, options.ordered()));
    }
}
