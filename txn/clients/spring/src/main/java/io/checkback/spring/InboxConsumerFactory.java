package io.checkback.spring;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import org.springframework.util.Assert;

/** Creates consumers with the configured address, credentials and TLS. The caller starts and closes them. */
public class InboxConsumerFactory {
    final CheckbackProperties properties;
    final TracePropagation tracing;
    final List<DeliveryObserver> observers;
    final Set<InboxConsumer> running = ConcurrentHashMap.newKeySet();

    public InboxConsumerFactory(CheckbackProperties properties, TracePropagation tracing, List<DeliveryObserver> observers) {
        this.properties = properties;
        this.tracing = tracing;
        this.observers = List.copyOf(observers);
    }

    /** The handler runs in the inbox's transaction, as an {@link InboxListener} does. Its list has up to {@code batchSize} messages. */
    public InboxConsumer create(ConsumerOptions options, Inbox inbox, Consumer<List<ReceivedMessage>> handler) {
        var timeout = InboxDatabase.handlerTimeout(inbox.definition());
        return new InboxConsumer(this, options, new Handler(inbox, timeout, handler, tracing));
    }

    /** The handler runs without a transaction, as an {@link AtLeastOnceListener} does. A call that exceeds the timeout has failed. */
    public InboxConsumer createAtLeastOnce(ConsumerOptions options, Duration timeout, Consumer<List<ReceivedMessage>> handler) {
        Assert.isTrue(timeout.compareTo(Duration.ZERO) > 0, "the handler's timeout must be positive");
        return new InboxConsumer(this, options, new Handler(null, timeout, handler, tracing));
    }

    /** Returns the details of the health indicator. They are empty if the service is healthy. */
    Map<String, String> problems() {
        var problems = new TreeMap<String, String>();
        for (var consumer : running) {
            consumer.problem().ifPresent(it -> problems.put(consumer.options.group() + " " + consumer.options.topic(), it));
        }
        return problems;
    }
}
