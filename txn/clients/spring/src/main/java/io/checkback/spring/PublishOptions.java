package io.checkback.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.util.Assert;

/**
 * The options of a message: {@code PublishOptions.key("order-7").withTag("gift")}. Each method throws
 * {@link IllegalArgumentException} for a mistake that the outbox table cannot see.
 *
 * @param tag the tag, or null
 * @param properties user properties, whose names must not be RocketMQ's own or start with {@code CHECKBACK_}
 * @param delay the least time from the commit to the delivery, rounded up to milliseconds; zero for none
 * @param orderKey 1 to 128 bytes of UTF-8, or null. The messages of a topic and key enter one queue in the order of their
 *     commits. They cannot have a delay.
 */
public record PublishOptions(
        String tag, List<String> keys, Map<String, String> properties, Duration delay, String orderKey) {
    public static final PublishOptions NONE = new PublishOptions(null, List.of(), Map.of(), Duration.ZERO, null);

    public PublishOptions {
        keys = List.copyOf(keys);
        properties = Map.copyOf(properties);
        Assert.notNull(delay, "the delay is null: use Duration.ZERO for none");
        keys.forEach(key -> Assert.doesNotContain(key, " ", "a key must not contain a space"));
        for (var name : properties.keySet()) {
            Assert.isTrue(!name.matches("TAGS|KEYS|UNIQ_KEY|PGROUP|TRAN_MSG|DELAY|(TIMER|CHECKBACK)_.*"),
                    () -> "the property " + name + " is reserved: choose another name");
        }
        // These two characters separate properties on the wire.
        Assert.isTrue((tag + keys + properties + orderKey).chars().noneMatch(it -> it == 1 || it == 2),
                "a tag, key or property must not contain U+0001 or U+0002");
    }

    /** Returns options with one key, by which {@code mq explain} finds the message. */
    public static PublishOptions key(String key) {
        return NONE.withKey(key);
    }

    public static PublishOptions delay(Duration delay) {
        return NONE.withDelay(delay);
    }

    public static PublishOptions orderKey(String orderKey) {
        return NONE.withOrderKey(orderKey);
    }

    public PublishOptions withTag(String tag) {
        return new PublishOptions(tag, keys, properties, delay, orderKey);
    }

    public PublishOptions withKey(String key) {
        var extended = new ArrayList<>(keys);
        extended.add(key);
        return new PublishOptions(tag, extended, properties, delay, orderKey);
    }

    public PublishOptions withProperty(String name, String value) {
        var extended = new HashMap<>(properties);
        extended.put(name, value);
        return new PublishOptions(tag, keys, extended, delay, orderKey);
    }

    public PublishOptions withDelay(Duration delay) {
        return new PublishOptions(tag, keys, properties, delay, orderKey);
    }

    /** The table rejects null like an empty key, so that a missing id does not silently drop the order. */
    public PublishOptions withOrderKey(String orderKey) {
        return new PublishOptions(tag, keys, properties, delay, orderKey == null ? "" : orderKey);
    }
}
