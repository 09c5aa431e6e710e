package io.checkback.spring;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * The tag, keys and user properties of a message: {@code PublishOptions.NONE.withTag("gift").withKey("order-7")}.
 *
 * @param tag the tag, or null
 */
public record PublishOptions(String tag, List<String> keys, Map<String, String> properties) {
    public static final PublishOptions NONE = new PublishOptions(null, List.of(), Map.of());

    public PublishOptions {
        keys = List.copyOf(keys);
        properties = Map.copyOf(properties);
    }

    /** Returns options with one key, by which {@code mq explain} finds the message. */
    public static PublishOptions key(String key) {
        return NONE.withKey(key);
    }

    public PublishOptions withTag(String tag) {
        return new PublishOptions(tag, keys, properties);
    }

    public PublishOptions withKey(String key) {
        var extended = new ArrayList<>(keys);
        extended.add(key);
        return new PublishOptions(tag, extended, properties);
    }

    public PublishOptions withProperty(String name, String value) {
        var extended = new HashMap<>(properties);
        extended.put(name, value);
        return new PublishOptions(tag, keys, extended);
    }
}
