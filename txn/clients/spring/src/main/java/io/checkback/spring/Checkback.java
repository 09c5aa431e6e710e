package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Set;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.rocketmq.client.Validators;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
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
    private static final int MAX_MARKER_KEY_BYTES = 255;
    private static final String TRANSACTION_ID = "CHECKBACK_TX_ID";
    private static final String DATABASE_ID = "CHECKBACK_DATABASE";
    private static final String CHECKER_GROUP = "CHECKBACK_CHECKER_GROUP";
    private static final Set<String> RESERVED = Set.of(TRANSACTION_ID, DATABASE_ID, CHECKER_GROUP);
    private static final String OTHER_DATABASE =
            "this bean has published in another database: give each database its own Checkback bean and group";
    private static final String SELECT_REGISTRATION =
            "SELECT d.id FROM checkback_database d, checkback_cleaned c WHERE c.producer_group = ?";

    private final TransactionGuard guard;
    private final String group;
    private final Database database;
    private final DefaultMQProducer producer;
    private final ObjectMapper json;
    /** The first publish sets it, and it never changes. */
    private final AtomicReference<byte[]> databaseId = new AtomicReference<>();

    /**
     * Creates a bean that publishes in the transactions of one JDBC or JPA transaction manager.
     *
     * @param group the checker's producer group
     * @param producer a producer of another group, which this bean starts and shuts down
     */
    public Checkback(
            String group, PlatformTransactionManager transactions, DefaultMQProducer producer, ObjectMapper json) {
        Assert.hasText(group, "checkback.group is empty: set it to the checker's --group");
        Assert.isTrue(!group.equals(producer.getProducerGroup()), "the producer must not be in the checker's group");
        this.group = group;
        this.database = new Database(transactions);
        this.guard = new TransactionGuard(database);
        this.producer = producer;
        this.json = json;
        ((ConfigurableTransactionManager) transactions).addListener(guard);
    }

    /** Publishes a message without tag, keys or properties; see {@link #publish(String, Object, PublishOptions)}. */
    public void publish(String topic, Object payload) {
        publish(topic, payload, PublishOptions.NONE);
    }

    /**
     * Publishes a message as a part of the current transaction.
     *
     * @param payload a {@code byte[]} is sent as it is, a {@code String} as UTF-8, and any other object as JSON
     * @throws CheckbackException on any failure. The transaction then cannot commit, even if the caller catches this.
     */
    public void publish(String topic, Object payload, PublishOptions options) {
        try {
            guard.requireWritableTransaction();
            var message = message(topic, payload, options);
            var id = TransactionId.at(System.currentTimeMillis());
            insertMarker(id, topic, String.join(" ", options.keys()).getBytes(UTF_8));
            sendHalf(id, message);
        } catch (Exception cause) {
            if (cause instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            var reason = cause instanceof CheckbackException
                    ? cause.getMessage()
                    : NestedExceptionUtils.getMostSpecificCause(cause).toString();
            var failure = new CheckbackException("cannot publish to " + topic + ": " + reason, cause);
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

    private Message message(String topic, Object payload, PublishOptions options)
            throws JsonProcessingException, MQClientException {
        Validators.checkTopic(topic);
        var message = new Message(topic, encode(payload));
        if (options.tag() != null) {
            message.setTags(options.tag());
        }
        if (!options.keys().isEmpty()) {
            options.keys().forEach(key -> Assert.doesNotContain(key, " ", "a key must not contain a space"));
            message.setKeys(options.keys());
        }
        options.properties().forEach((name, value) -> {
            Assert.isTrue(!RESERVED.contains(name), () -> "the property " + name + " is reserved");
            message.putUserProperty(name, value);
        });
        // These two characters separate properties on the wire, and the client does not escape them.
        message.getProperties().forEach((name, value) -> Assert.isTrue(
                (name + value).chars().noneMatch(it -> it == 1 || it == 2),
                () -> "the property " + name + " must not contain U+0001 or U+0002"));
        return message;
    }

    private byte[] encode(Object payload) throws JsonProcessingException {
        Assert.notNull(payload, "the payload is null");
        if (payload instanceof byte[] bytes) {
            return bytes;
        }
        return payload instanceof String text ? text.getBytes(UTF_8) : json.writeValueAsBytes(payload);
    }

    private void insertMarker(TransactionId id, String topic, byte[] keys) {
        var jdbc = database.inTransaction();
        if (databaseId.get() == null) {
            databaseId.compareAndSet(null, registeredDatabaseId());
        }
        var cutKeys = Arrays.copyOf(keys, Math.min(keys.length, MAX_MARKER_KEY_BYTES));
        var insert = database.dialect().insertMarker;
        int inserted;
        try {
            inserted = jdbc.update(insert, id.bytes(), group, topic, id.unixMillis(), cutKeys, databaseId.get());
        } catch (BadSqlGrammarException cause) {
            var state = cause.getSQLException().getSQLState();
            boolean isMissingTable = "42P01".equals(state) || "42S02".equals(state);
            throw isMissingTable ? new CheckbackException(OTHER_DATABASE, cause) : cause;
        }
        if (inserted == 0) {
            if (selectRegistration().stream().noneMatch(actual -> Arrays.equals(actual, databaseId.get()))) {
                throw new CheckbackException(OTHER_DATABASE);
            }
            throw new CheckbackException("the database is not durable: set fsync = on");
        }
    }

    private byte[] registeredDatabaseId() {
        var fix = ": start `txn-checker --group " + group + "` on this database";
        List<byte[]> ids;
        try {
            ids = selectRegistration();
        } catch (BadSqlGrammarException cause) {
            throw new CheckbackException("Checkback's tables are missing or not readable" + fix, cause);
        }
        if (ids.isEmpty()) {
            throw new CheckbackException("no checker has registered the group " + group + fix);
        }
        return ids.get(0);
    }

    private List<byte[]> selectRegistration() {
        return database.jdbc().query(SELECT_REGISTRATION, (row, index) -> row.getBytes(1), group.getBytes(UTF_8));
    }

    private void sendHalf(TransactionId id, Message message) throws Exception {
        message.putUserProperty(TRANSACTION_ID, id.uuid().toString());
        message.putUserProperty(DATABASE_ID, HexFormat.of().formatHex(databaseId.get()));
        message.putUserProperty(CHECKER_GROUP, group);
        // putUserProperty rejects system properties.
        message.getProperties().put(MessageConst.PROPERTY_TRANSACTION_PREPARED, "true");
        message.getProperties().put(MessageConst.PROPERTY_PRODUCER_GROUP, group);
        var status = producer.send(message).getSendStatus();
        if (status != SendStatus.SEND_OK) {
            throw new CheckbackException("the broker did not store the message safely: " + status);
        }
    }
}
