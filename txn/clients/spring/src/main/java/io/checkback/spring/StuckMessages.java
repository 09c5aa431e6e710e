package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.netty.channel.ChannelHandlerContext;
import java.util.Comparator;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.impl.ClientRemotingProcessor;
import org.apache.rocketmq.client.impl.consumer.DefaultMQPushConsumerImpl;
import org.apache.rocketmq.client.impl.consumer.ProcessQueue;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.exception.RemotingCommandException;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RemotingSerializable;
import org.apache.rocketmq.remoting.protocol.RequestCode;
import org.springframework.core.NestedExceptionUtils;

/** The failing message of each queue of an ordered consumer, for {@code mq admin group stuck}. */
final class StuckMessages {
    /** The limits on messages and error length keep the report small when all queues fail. */
    private static final int MAX_REPORTED = 100;
    private static final int MAX_ERROR_CHARS = 1_000;

    private record Failure(ProcessQueue assignment, MessageExt message, long attempts, long sinceMs, String error) {}

    private final DefaultMQPushConsumerImpl consumer;
    private final Map<MessageQueue, Failure> failures = new ConcurrentHashMap<>();

    StuckMessages(DefaultMQPushConsumerImpl consumer) {
        this.consumer = consumer;
    }

    /** Returns how often the message has failed in this consumer. */
    long add(MessageQueue queue, MessageExt message, Throwable cause) {
        var assignment = consumer.getRebalanceImpl().getProcessQueueTable().get(queue);
        var root = NestedExceptionUtils.getRootCause(cause);
        var text = root == null ? cause.toString() : cause + ": " + root;
        var error = text.substring(0, Math.min(text.length(), MAX_ERROR_CHARS));
        var last = failures.get(queue);
        var failure = last != null && last.message() == message
                ? new Failure(assignment, message, last.attempts() + 1, last.sinceMs(), error)
                : new Failure(assignment, message, 1, System.currentTimeMillis(), error);
        failures.put(queue, failure);
        return failure.attempts();
    }

    void remove(MessageQueue queue) {
        failures.remove(queue);
    }

    int count() {
        return current().size();
    }

    /** Adds the field {@code stuckKeys} to the running info with which the started client responds to a broker. */
    void reportToBrokers() {
        var client = consumer.getmQClientFactory();
        var processor = new ClientRemotingProcessor(client) {
            @Override
            public RemotingCommand processRequest(ChannelHandlerContext context, RemotingCommand request)
                    throws RemotingCommandException {
                var response = super.processRequest(context, request);
                // With rocketmq.client.name, all consumers share one client, which keeps only the last processor.
                var member = client.selectConsumer(request.getExtFields().get("consumerGroup"));
                if (response.getBody() != null && member instanceof DefaultMQPushConsumerImpl push
                        && push.getDefaultMQPushConsumer() instanceof InboxPushConsumer owner) {
                    var otherFields = new String(response.getBody(), UTF_8).substring(1);
                    response.setBody(("{\"stuckKeys\":" + owner.stuckMessages.toJson() + "," + otherFields).getBytes(UTF_8));
                }
                return response;
            }
        };
        var remoting = client.getMQClientAPIImpl().getRemotingClient();
        remoting.registerProcessor(RequestCode.GET_CONSUMER_RUNNING_INFO, processor, null);
    }

    /** Returns the failures, after removing those whose queue was dropped by a rebalance or an operator's skip. */
    private Map<MessageQueue, Failure> current() {
        failures.values().removeIf(failure -> failure.assignment() == null || failure.assignment().isDropped());
        return failures;
    }

    private String toJson() {
        var rows = current().entrySet().stream()
                .sorted(Comparator.comparingLong(entry -> entry.getValue().sinceMs()))
                .limit(MAX_REPORTED)
                .map(entry -> describe(entry.getKey(), entry.getValue()))
                .toList();
        return RemotingSerializable.toJson(rows, false);
    }

    private static Map<String, Object> describe(MessageQueue queue, Failure failure) {
        return Map.of(
                "key", Objects.requireNonNullElse(failure.message().getProperty("CHECKBACK_ORDER_KEY"), ""),
                "queue", queue,
                "offset", failure.message().getQueueOffset(),
                "attempts", failure.attempts(),
                "since", failure.sinceMs(),
                "error", failure.error());
    }
}
