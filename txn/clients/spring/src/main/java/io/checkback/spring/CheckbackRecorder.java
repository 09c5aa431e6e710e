package io.checkback.spring;

import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.BooleanSupplier;
import org.apache.rocketmq.common.message.Message;
import org.springframework.beans.factory.config.BeanPostProcessor;

/**
 * Tells a test what its transactions published. It needs Checkback's tables, but no broker and no checker. Each publish
 * still inserts its marker, so the database decides about rollbacks and savepoints. This class is thread-safe.
 *
 * @see AutoConfigureCheckbackRecorder
 */
public final class CheckbackRecorder implements BeanPostProcessor {
    private static final String INSERT_MARKER = "INSERT INTO checkback_marker"
            + " (tx_id, producer_group, topic, state, mode, created_ms, message_keys) VALUES (?, ?, ?, 1, 0, ?, ?)";
    private static final String SELECT_MARKER = "SELECT 1 FROM checkback_marker WHERE tx_id = ? AND state = 1";

    /** The arguments of one call of {@link Checkback#publish}. */
    public record PublishedMessage(String topic, Object payload, PublishOptions options) {}

    private record Entry(BooleanSupplier hasMarker, PublishedMessage message) {}

    private final Queue<Entry> entries = new ConcurrentLinkedQueue<>();

    /**
     * Returns the messages of committed transactions, in the order of the calls. Inside a transaction, such as that of a
     * {@code @Transactional} test, it also returns those that this transaction has published and not yet rolled back.
     */
    public List<PublishedMessage> published() {
        return entries.stream().filter(entry -> entry.hasMarker().getAsBoolean()).map(Entry::message).toList();
    }

    /** Forgets all messages. Tests that share an application context also share its recorder. */
    public void clear() {
        entries.clear();
    }

    /** Returns a publisher that checks messages as the given one does, and records them instead of sending them. */
    public Checkback recording(Checkback original) {
        return new Checkback(original) {
            @Override
            public void afterPropertiesSet() {}

            @Override
            void writeAndSend(Message message, Object payload, PublishOptions options) {
                add(database, group, new PublishedMessage(message.getTopic(), payload, options));
            }
        };
    }

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        return bean instanceof Checkback checkback ? recording(checkback) : bean;
    }

    private void add(Database database, String group, PublishedMessage message) {
        var id = TransactionId.at(System.currentTimeMillis());
        var keys = message.options().markerKeys();
        database.jdbc().update(INSERT_MARKER, id.bytes(), group, message.topic(), id.unixMillis(), keys);
        var hasMarker =
                database.bindToShard(jdbc -> !jdbc.queryForList(SELECT_MARKER, Integer.class, (Object) id.bytes()).isEmpty());
        entries.add(new Entry(hasMarker, message));
    }
}
