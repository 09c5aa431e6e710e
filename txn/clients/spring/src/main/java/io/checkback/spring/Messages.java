package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import org.apache.rocketmq.common.message.Message;
import org.springframework.util.Assert;

/** Names the properties of the SQL contract, and turns the arguments of a publish into a message. */
final class Messages {
    static final String TRANSACTION_ID = "CHECKBACK_TX_ID";
    static final String DATABASE_ID = "CHECKBACK_DATABASE";
    static final String CHECKER_GROUP = "CHECKBACK_CHECKER_GROUP";
    static final String DELAY_MS = "CHECKBACK_DELAY_MS";
    static final String ORDER_KEY = "CHECKBACK_ORDER_KEY";
    static final String HOME = "CHECKBACK_HOME";
    static final String AFTER = "CHECKBACK_AFTER";
    private static final int MAX_ORDER_KEY_BYTES = 128;

    private Messages() {}

    /** Throws {@link IllegalArgumentException} if the options are invalid. */
    static Message create(String topic, byte[] body, PublishOptions options, TracePropagation tracing) {
        var message = new Message(topic, body);
        if (options.tag() != null) {
            message.setTags(options.tag());
        }
        if (!options.keys().isEmpty()) {
            options.keys().forEach(key -> Assert.doesNotContain(key, " ", "a key must not contain a space"));
            message.setKeys(options.keys());
        }
        if (!options.properties().containsKey(TracePropagation.TRACEPARENT)) {
            tracing.inject(message);
        }
        options.properties().forEach((name, value) -> {
            Assert.isTrue(!name.startsWith("CHECKBACK_"), () -> "the property " + name + " is reserved");
            message.putUserProperty(name, value);
        });
        putDelayOrOrderKey(message, options.delay(), options.orderKey());
        // These two characters separate properties on the wire, and the client does not escape them.
        message.getProperties().forEach((name, value) -> Assert.isTrue(
                (name + value).chars().noneMatch(it -> it == 1 || it == 2),
                () -> "the property " + name + " must not contain U+0001 or U+0002"));
        return message;
    }

    private static void putDelayOrOrderKey(Message message, Duration delay, String orderKey) {
        Assert.isTrue(delay != null && !delay.isNegative(), "the delay must be zero or positive");
        if (orderKey != null) {
            Assert.isTrue(delay.isZero(), "a message with an order key cannot have a delay");
            Assert.isTrue(!orderKey.isEmpty() && orderKey.getBytes(UTF_8).length <= MAX_ORDER_KEY_BYTES,
                    "an order key must have 1 to " + MAX_ORDER_KEY_BYTES + " bytes");
            message.putUserProperty(ORDER_KEY, orderKey);
        } else if (!delay.isZero()) {
            // Rounding up ensures that the message is never early.
            message.putUserProperty(DELAY_MS, Long.toString(delay.plusNanos(999_999).toMillis()));
        }
    }
}
