package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * The options of a message: {@code PublishOptions.key("order-7").withTag("gift")}. The publish validates them.
 *
 * @param tag the tag, or null
 * @param properties user properties, whose names must not start with {@code CHECKBACK_}
 * @param delay the time from the commit to the delivery, rounded up to milliseconds; zero for none
 * @param orderKey 1 to 128 bytes of UTF-8, or null. The messages of a topic and key enter one queue in the order of their
 *     commits. They cannot have a delay.
 */
public record PublishOptions(
        String tag, List<String> keys, Map<String, String> properties, Duration delay, String orderKey) {
    public static final PublishOptions NONE = new PublishOptions(null, List.of(), Map.of(), Duration.ZERO, null);
    private static final int MAX_MARKER_KEY_BYTES = 255;

    public PublishOptions {
        keys = List.copyOf(keys);
        properties = Map.copyOf(properties);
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

    /** The publish rejects null like an empty key, so that a missing id does not silently drop the order. */
    public PublishOptions withOrderKey(String orderKey) {
        return new PublishOptions(tag, keys, properties, delay, orderKey == null ? "" : orderKey);
    }

    /** Returns the value of the marker's column {@code message_keys}. */
    byte[] markerKeys() {
        var joined = String.join(" ", keys).getBytes(UTF_8);
        return Arrays.copyOf(joined, Math.min(joined.length, MAX_MARKER_KEY_BYTES));
    }
}
