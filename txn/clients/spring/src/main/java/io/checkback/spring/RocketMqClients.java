package io.checkback.spring;

import static org.springframework.util.StringUtils.hasText;

import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;
import org.springframework.util.Assert;

/** Creates official consumers with the configured address, credentials and TLS. The caller starts and stops them. */
public class RocketMqClients {
    /** How long a consumer that shuts down waits for its running handlers. */
    private static final long SHUTDOWN_TIMEOUT_MS = 10_000;

    private final CheckbackProperties properties;
    private final TracePropagation tracing;
    /** Null without TLS. */
    private final ClientTls tls;
    private final Set<InboxPushConsumer> runningConsumers = ConcurrentHashMap.newKeySet();
    volatile Timers timers = Timers.NONE;

    public RocketMqClients(CheckbackProperties properties, TracePropagation tracing) {
        Assert.isTrue(hasText(properties.accessKey()) == hasText(properties.secretKey()),
                "set both checkback.access-key and checkback.secret-key, or neither");
        this.tls = hasText(properties.tlsCaFile()) ? ClientTls.trusting(properties.tlsCaFile()) : null;
        this.properties = properties;
        this.tracing = tracing;
    }

    /**
     * Returns a push consumer that acknowledges a message when the listener returns. It waits while the listener throws
     * {@link DatabaseUnavailableException}. After any other exception it tries once more, and then the broker retries
     * the message. An ordered consumer instead retries every second, without limit. The listener runs in the message's
     * trace context. A new group starts at the first offset.
     */
    public DefaultMQPushConsumer consumer(String group, ConsumerOptions options, Consumer<MessageExt> listener) {
        Consumer<MessageExt> traced = message -> tracing.runInContext(message,
                () -> timers.time("checkback.consume", group, message.getTopic(), () -> listener.accept(message)));
        var consumer = new InboxPushConsumer(group, credentials(), options, traced) {
            @Override
            public void start() throws MQClientException {
                for (var other : runningConsumers) {
                    if (other.getConsumerGroup().equals(group)) {
                        requireSameFilters(other);
                    }
                }
                beforeStart(this);
                super.start();
                runningConsumers.add(this);
            }

            @Override
            public void shutdown() {
                runningConsumers.remove(this);
                super.shutdown();
            }
        };
        consumer.setMqClientApiTimeout(Math.toIntExact(properties.requestTimeout().toMillis()));
        consumer.setNamesrvAddr(properties.nameServer());
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAwaitTerminationMillisWhenShutdown(SHUTDOWN_TIMEOUT_MS);
        return consumer;
    }

    int stuckQueues() {
        return runningConsumers.stream().mapToInt(consumer -> consumer.stuckMessages.count()).sum();
    }

    /** Returns the details of the health indicator. They are empty if the service is healthy. */
    Map<String, String> problems() {
        var problems = new TreeMap<String, String>();
        if (!runningConsumers.isEmpty() && !NameServers.isAnyReachable(properties.nameServer())) {
            problems.put("nameServer", "cannot connect to " + properties.nameServer());
        }
        for (var consumer : runningConsumers) {
            if (consumer.membership.lacksDatabase()) {
                problems.put("group " + consumer.getConsumerGroup(), "waits for the database");
            }
        }
        return problems;
    }

    private void beforeStart(ClientConfig client) {
        if (tls == null) {
            Assert.state(!client.isUseTLS(), "RocketMQ's tls.enable does not verify host names: set checkback.tls-ca-file");
        } else {
            tls.install(client, credentials());
        }
    }

    private RPCHook credentials() {
        if (!hasText(properties.accessKey())) {
            return null;
        }
        return new AclClientRPCHook(new SessionCredentials(properties.accessKey(), properties.secretKey()));
    }
}
