package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * A message that a consumer has received. Its id and topic are the same in every delivery.
 *
 * @param tag the tag, or null
 * @param bornMs when it was sent, in Unix milliseconds, or 0. Without it, the inbox cannot reject a message that it has forgotten.
 * @param attempt 1 for the first delivery
 * @param orderKey the order key, or null
 */
public record ReceivedMessage(String id, String topic, byte[] body, String tag, List<String> keys,
        Map<String, String> properties, long bornMs, int attempt, String orderKey) {
    static final String DELAY_PROPERTY = "CHECKBACK_DELAY_MS";

    /** Creates a message without an order key. */
    public ReceivedMessage(String id, String topic, byte[] body, String tag, List<String> keys,
            Map<String, String> properties, long bornMs, int attempt) {
        this(id, topic, body, tag, keys, properties, bornMs, attempt, null);
    }

    /** Returns the body, decoded as UTF-8. */
    public String text() {
        return new String(body, UTF_8);
    }

    /**
     * Returns a key that all deliveries of this message share, for a partner that ignores repeated requests. It is the id, a
     * hyphen, and a fingerprint of topic, tag, keys and body, so read it before you change the body's bytes.
     */
    public String idempotencyKey() {
        var names = String.join("\n", topic, tag == null ? "" : tag, String.join(" ", keys));
        return id + "-" + Fingerprint.of(names, body);
    }

    /** A handler may change its body, and may publish its properties again, of which {@code publish} rejects these two. */
    ReceivedMessage copyForHandler() {
        var visible = new HashMap<>(properties);
        visible.remove(DELAY_PROPERTY);
        visible.remove("CHECKBACK_WAITED_MS");
        return new ReceivedMessage(id, topic, body.clone(), tag, keys, visible, bornMs, attempt, orderKey);
    }
}
