package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.TreeMap;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.Assert;

/**
 * Publishes a message if and only if the current transaction commits.
 *
 * <p>A publish is an INSERT into {@code checkback_outbox} on the transaction's connection. It never talks to a broker:
 * {@code mq relay} sends the committed rows. The INSERT passes Druid's {@code wall} filter. This class is thread-safe.
 */
public class Checkback {
    private final String group;
    private final Database database;
    private final PayloadCodec codec;
    private final TracePropagation tracing;

    /**
     * Creates a bean that publishes in the transactions of one JDBC or JPA transaction manager.
     *
     * @param group the producer group, which must be one of the relay's
     */
    public Checkback(String group, PlatformTransactionManager transactions, PayloadCodec codec, TracePropagation tracing) {
        Assert.hasText(group, "checkback.group is empty: set it to the relay's --group");
        this.group = group;
        this.database = new Database(transactions);
        this.codec = codec;
        this.tracing = tracing;
    }

    /** Publishes a message without options; see {@link #publish(String, Object, PublishOptions)}. */
    public void publish(String topic, Object payload) {
        publish(topic, payload, PublishOptions.NONE);
    }

    /**
     * Publishes a message as a part of the current transaction.
     *
     * @param payload a {@code byte[]} is sent as it is, and a {@code String} as UTF-8. The {@link PayloadCodec} encodes any
     *     other object, by default as JSON.
     * @throws org.springframework.dao.DataAccessException if there is no transaction, or if the INSERT fails. A caller that
     *     catches this may commit its other writes without the message.
     */
    public void publish(String topic, Object payload, PublishOptions options) {
        if (!database.hasOpenTransaction()) {
            // After a TransactionException from a beforeCommit callback, Spring 6.2.11 would commit, not roll back.
            throw new InvalidDataAccessApiUsageException("there is no transaction on Checkback's DataSource:"
                    + " call publish in a @Transactional method, and call that method from another bean");
        }
        var properties = new TreeMap<>(options.properties());
        if (!properties.containsKey(TracePropagation.TRACEPARENT)) {
            tracing.inject(properties);
        }
        var row = new OutboxRow(group, topic, encode(payload), properties, options);
        database.flushMyBatis();
        if (options.orderKey() != null) {
            // All writers must lock their own rows before the order key, or they deadlock.
            database.flushJpa();
        }
        row.insert(database.outboxJdbc());
    }

    private byte[] encode(Object payload) {
        Assert.notNull(payload, "the payload is null");
        if (payload instanceof byte[] bytes) {
            return bytes;
        }
        return payload instanceof String text ? text.getBytes(UTF_8) : codec.encode(payload);
    }
}
