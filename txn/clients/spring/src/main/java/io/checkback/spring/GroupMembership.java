package io.checkback.spring;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.apache.rocketmq.client.impl.consumer.DefaultMQPushConsumerImpl;
import org.apache.rocketmq.common.MixAll;

/** Keeps a consumer in its group while it reaches its database. Otherwise the other members take over its queues. */
final class GroupMembership {
    private static final Log LOG = LogFactory.getLog(GroupMembership.class);
    /** The consumer leaves its group after a database outage of this length. A shorter one is not worth a rebalance. */
    private static final long LEAVE_AFTER_MS = 10_000;
    private static final long UNHEALTHY_AFTER_MS = 3_000;
    private static final long PROBE_TIMEOUT_MS = 3_000;

    private record Outage(long startNanos, Runnable probe) {
        long durationMs() {
            return TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - startNanos);
        }
    }

    private final DefaultMQPushConsumerImpl consumer;
    private final AtomicReference<Outage> outage = new AtomicReference<>();
    private boolean hasLeft;
    private boolean needsHeartbeat;
    private boolean isClosed;

    GroupMembership(DefaultMQPushConsumerImpl consumer) {
        this.consumer = consumer;
    }

    void recordOutage(long startNanos, DatabaseUnavailableException failure) {
        if (failure.probe != null) {
            outage.compareAndSet(null, new Outage(startNanos, failure.probe));
        }
    }

    void recordSuccess() {
        outage.set(null);
    }

    boolean lacksDatabase() {
        var current = outage.get();
        return current != null && current.durationMs() >= UNHEALTHY_AFTER_MS;
    }

    synchronized void close() {
        isClosed = true;
    }

    /** Leaves the group during a long database outage, and rejoins after it. One thread calls this every second. */
    void update() {
        try {
            var current = outage.get();
            if (current != null && (hasLeft || current.durationMs() >= LEAVE_AFTER_MS)) {
                if (hasLeft || !Background.succeedsWithin(PROBE_TIMEOUT_MS, current.probe())) {
                    // Leaving again undoes a heartbeat or a rebalance that was under way the first time.
                    leave();
                    current.probe().run();
                }
                recordSuccess();
            }
            join();
        } catch (RuntimeException failure) {
            LOG.debug("group " + consumer.groupName() + " still waits for its database or name server", failure);
        }
    }

    private synchronized void leave() {
        if (isClosed) {
            return;
        }
        if (!hasLeft) {
            LOG.warn("this consumer leaves group " + consumer.groupName() + " until its database is available");
        }
        hasLeft = true;
        var queues = consumer.getRebalanceImpl();
        queues.getProcessQueueTable().values().forEach(queue -> queue.setDropped(true));
        consumer.persistConsumerOffset();
        consumer.getmQClientFactory().unregisterConsumer(consumer.groupName());
        queues.unlockAll(false);
        queues.destroy();
    }

    private synchronized void join() {
        if (isClosed) {
            return;
        }
        var client = consumer.getmQClientFactory();
        if (hasLeft) {
            // A rebalance may have assigned queues after the consumer left. They would never be pulled, so drop them.
            consumer.getRebalanceImpl().destroy();
            client.registerConsumer(consumer.groupName(), consumer);
            hasLeft = false;
            needsHeartbeat = true;
            LOG.info("this consumer joins group " + consumer.groupName() + " again");
        }
        // The client itself looks for a missing route, and sends a heartbeat, only every 30 s.
        var routes = consumer.getRebalanceImpl().getTopicSubscribeInfoTable();
        for (var topic : consumer.getSubscriptionInner().keySet()) {
            if (!routes.containsKey(topic) && !topic.startsWith(MixAll.RETRY_GROUP_TOPIC_PREFIX)) {
                needsHeartbeat |= client.updateTopicRouteInfoFromNameServer(topic);
            }
        }
        if (needsHeartbeat && client.sendHeartbeatToAllBrokerWithLock()) {
            needsHeartbeat = false;
            client.rebalanceImmediately();
        }
    }
}
