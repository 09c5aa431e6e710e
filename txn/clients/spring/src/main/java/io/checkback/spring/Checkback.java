package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HexFormat;
import org.apache.rocketmq.client.Validators;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.jdbc.BadSqlGrammarException;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.Assert;

/**
 * Publishes a message if and only if the current transaction commits.
 *
 * <p>A publish inserts a marker in the transaction and sends a half message. It never sends a verdict:
 * {@code txn-checker} reads the marker and answers the broker. This class is thread-safe.
 */
public class Checkback implements InitializingBean, DisposableBean {
    private final TransactionGuard guard;
    final String group;
    final Database database;
    private final DefaultMQProducer producer;
    private final HalfSender sender;
    private final RocketMqClients clients;
    private final PayloadCodec codec;
    private final RegisteredDatabases registered;

    /**
     * Creates a bean that publishes in the transactions of one JDBC or JPA transaction manager.
     *
     * @param group the checker's producer group
     * @param clients creates the producer, which this bean starts and shuts down
     */
    public Checkback(String group, PlatformTransactionManager transactions, RocketMqClients clients, PayloadCodec codec) {
        Assert.hasText(group, "checkback.group is empty: set it to the checker's --group");
        this.producer = clients.producer();
        Assert.isTrue(!group.equals(producer.getProducerGroup()), "the producer must not be in the checker's group");
        this.group = group;
        this.database = new Database(transactions);
        this.guard = new TransactionGuard(database);
        this.sender = new HalfSender(producer);
        this.clients = clients;
        this.codec = codec;
        this.registered = new RegisteredDatabases(group);
        ((ConfigurableTransactionManager) transactions).addListener(guard);
    }

    /** Creates a publisher that shares the original's transactions and producer. */
    Checkback(Checkback original) {
        this.producer = original.producer;
        this.group = original.group;
        this.database = original.database;
        this.guard = original.guard;
        this.sender = original.sender;
        this.clients = original.clients;
        this.codec = original.codec;
        this.registered = original.registered;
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
     * @throws CheckbackException on any failure. The transaction then cannot commit, even if the caller catches this.
     *     With an order key or ShardingSphere, JPA's pending changes are flushed first, and their errors keep their types.
     */
    public void publish(String topic, Object payload, PublishOptions options) {
        if (options != null && database.hasOpenJpaTransaction()) {
            flushEntities(options);
        }
        clients.timers.time("checkback.publish", group, topic, () -> publishOrPreventCommit(topic, payload, options));
    }

    /**
     * JPA would lock its rows after the order key, and so deadlock with a writer that locks them before it. On
     * ShardingSphere, only a write shows the shard.
     */
    private void flushEntities(PublishOptions options) {
        try {
            if (options.orderKey() != null || database.lacksShard()) {
                database.jpa().flush();
            }
        } catch (RuntimeException | Error failure) {
            guard.preventCommit(failure);
            throw failure;
        }
    }

    private void publishOrPreventCommit(String topic, Object payload, PublishOptions options) {
        try {
            guard.requireWritableTransaction();
            var message = Messages.create(topic, encode(payload), options, clients.tracing());
            Validators.checkMessage(message, producer);
            database.requireTransactionalConnection();
            writeAndSend(message, payload, options);
        } catch (Exception cause) {
            if (cause instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            var failure = new CheckbackException("cannot publish to " + topic + ": " + reason(cause), cause);
            guard.preventCommit(failure);
            throw failure;
        } catch (Error error) {
            guard.preventCommit(error);
            throw error;
        }
    }

    @Override
    public void afterPropertiesSet() throws MQClientException {
        producer.start();
    }

    @Override
    public void destroy() {
        producer.shutdown();
    }

    /** Publishes a message that has passed all checks. */
    void writeAndSend(Message message, Object payload, PublishOptions options) throws Exception {
        var id = TransactionId.at(System.currentTimeMillis());
        writeRows(id, message, options);
        sendHalf(id, message);
    }

    private String reason(Exception cause) {
        if (cause instanceof CheckbackException) {
            return cause.getMessage();
        }
        if (cause instanceof BadSqlGrammarException) {
            return "Checkback's tables are missing or not readable: " + Database.MIGRATION_ADVICE;
        }
        return NestedExceptionUtils.getMostSpecificCause(cause).toString();
    }

    private byte[] encode(Object payload) {
        Assert.notNull(payload, "the payload is null");
        if (payload instanceof byte[] bytes) {
            return bytes;
        }
        return payload instanceof String text ? text.getBytes(UTF_8) : codec.encode(payload);
    }

    /** Writes the marker. With an order key, it also links the key's row and the message to their predecessor. */
    private void writeRows(TransactionId id, Message message, PublishOptions options) throws Exception {
        if (options.orderKey() == null) {
            insertMarker(id, message, options.markerKeys());
            return;
        }
        var row = new OrderRow(database, group, message.getTopic(), options.orderKey());
        var predecessor = row.lock(id);
        var home = predecessor == null ? sender.chooseHome(message) : predecessor.home();
        insertMarker(id, message, options.markerKeys());
        row.update(id, home);
        message.putUserProperty(Messages.HOME, home);
        if (predecessor != null) {
            message.putUserProperty(Messages.AFTER, predecessor.id().uuid().toString());
        }
    }

    /** Inserts the marker in the transaction's database, and names that database in the message. */
    private void insertMarker(TransactionId id, Message message, byte[] keys) {
        // The guess saves a query for a service with one database.
        var databaseId = registered.onlyId();
        if (databaseId == null || !tryInsertMarker(id, message.getTopic(), keys, databaseId)) {
            databaseId = registered.currentId(database.jdbc());
            if (!tryInsertMarker(id, message.getTopic(), keys, databaseId)) {
                throw new CheckbackException("the database is not durable: set fsync = on");
            }
        }
        message.putUserProperty(Messages.DATABASE_ID, databaseId);
    }

    private boolean tryInsertMarker(TransactionId id, String topic, byte[] keys, String databaseId) {
        return database.jdbc().update(database.dialect().insertMarker,
                id.bytes(), group, topic, id.unixMillis(), keys, HexFormat.of().parseHex(databaseId)) == 1;
    }

    private void sendHalf(TransactionId id, Message message) throws Exception {
        message.putUserProperty(Messages.TRANSACTION_ID, id.uuid().toString());
        message.putUserProperty(Messages.CHECKER_GROUP, group);
        // putUserProperty rejects system properties.
        message.getProperties().put(MessageConst.PROPERTY_TRANSACTION_PREPARED, "true");
        message.getProperties().put(MessageConst.PROPERTY_PRODUCER_GROUP, group);
        sender.send(message);
    }
}
