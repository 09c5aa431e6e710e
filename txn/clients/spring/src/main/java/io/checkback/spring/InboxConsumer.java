package io.checkback.spring;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CountDownLatch;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.util.Assert;

/** Receives, renews and acknowledges the messages of one topic. A new group starts at the oldest message. */
public final class InboxConsumer implements AutoCloseable {
    private static final Log LOG = LogFactory.getLog(InboxConsumer.class);
    private static final Duration HEARTBEAT_INTERVAL = Duration.ofSeconds(10);
    private static final Duration UNHEALTHY_AFTER = Duration.ofSeconds(3);
    /** A close waits this much longer than the handler's timeout for a commit and its confirmation, and again for the last report. */
    private static final Duration CLOSE_MARGIN = Duration.ofSeconds(10);

    final ConsumerOptions options;
    private final InboxConsumerFactory factory;
    private final Handler handler;
    private final BrokerClient broker;
    private final Buffer buffer;
    private final Receiver receiver;
    private final Reporter reporter;
    private final CountDownLatch stopping = new CountDownLatch(1);
    private final CountDownLatch received = new CountDownLatch(1);
    private final CountDownLatch reported = new CountDownLatch(1);
    /** Opens when all workers have ended. Null before the start. */
    private volatile CountDownLatch handled;

    InboxConsumer(InboxConsumerFactory factory, ConsumerOptions options, Handler handler) {
        this.factory = factory;
        this.options = options;
        this.handler = handler;
        this.broker = new BrokerClient(factory.properties, options);
        this.buffer = new Buffer(options.concurrency(), options.batchSize(), System::nanoTime);
        this.receiver = new Receiver(factory.properties, options, handler, broker, buffer);
        this.reporter = new Reporter(factory, options, broker, buffer);
    }

    /** Throws if the broker rejects the consumer. If the broker is unreachable, the consumer connects later. */
    public void start() {
        Assert.state(handled == null && stopping.getCount() > 0, "a consumer starts only once: create a new one");
        for (var other : factory.running) {
            // At each start and stop, one of them would run alone for a moment, and skip the other's messages.
            boolean sharesPosition = other.options.group().equals(options.group()) && other.options.topic().equals(options.topic());
            Assert.state(!sharesPosition || other.options.tagSet().equals(options.tagSet()), "another consumer of group "
                    + options.group() + " has different tags: use one consumer for all tags, or different groups");
        }
        try {
            receiver.join();
        } catch (BrokerClient.UnreachableException outage) {
            receiver.noteFailure(outage);
        } catch (RuntimeException rejection) {
            broker.close();
            throw new CheckbackException("cannot start group " + options.group() + ": " + rejection.getMessage(), rejection);
        }
        LOG.info("consuming " + options.topic() + " as group " + options.group());
        handled = new Dispatcher(options, handler, buffer, reporter::add, reporter::requestFlush).start();
        factory.running.add(this);
        newThread("receiver", () -> receiver.run(stopping), received).start();
        var reporting = newThread("reporter", reporter::run, reported);
        // This thread keeps an application without a web server alive.
        reporting.setDaemon(false);
        reporting.start();
        Background.run(this::sendHeartbeats);
    }

    /** Stops receiving, and waits for running handlers, up to their timeout plus ten seconds. Unfinished messages use no attempt. */
    @Override
    public void close() {
        stopping.countDown();
        buffer.close();
        if (factory.running.remove(this)) {
            long deadlineNanos = System.nanoTime() + handler.timeout().plus(CLOSE_MARGIN).toNanos();
            if (!endsBefore(handled, deadlineNanos) || !endsBefore(received, deadlineNanos)) {
                LOG.warn("group " + options.group() + " did not stop in time: unacknowledged messages will come again");
            }
            reporter.close();
            Background.endsWithin(reported, CLOSE_MARGIN);
            reporter.attempt("leave", broker::leave);
            broker.close();
        }
    }

    /** For a readiness probe without Actuator. It is false while this consumer makes the health indicator DOWN. */
    public boolean isReady() {
        return problem().isEmpty();
    }

    Optional<String> problem() {
        boolean lacksDatabase = handler.outageDuration().compareTo(UNHEALTHY_AFTER) > 0;
        return lacksDatabase ? Optional.of("waits for the database") : receiver.health.problem();
    }

    private Thread newThread(String role, Runnable loop, CountDownLatch end) {
        return Background.newDaemon("checkback-" + options.group() + "-" + role, () -> {
            try {
                loop.run();
            } finally {
                end.countDown();
            }
        });
    }

    private void sendHeartbeats() {
        while (!Background.endsWithin(reported, HEARTBEAT_INTERVAL)) {
            reporter.attempt("send a heartbeat", broker::heartbeat);
        }
    }

    private static boolean endsBefore(CountDownLatch end, long deadlineNanos) {
        return Background.endsWithin(end, Duration.ofNanos(deadlineNanos - System.nanoTime()));
    }
}
