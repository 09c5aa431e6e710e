package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNullElse;

import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;
import java.util.function.Function;

/**
 * The row of {@code checkback_inbox} that identifies a message in all of its deliveries.
 *
 * @param messageId null unless the key is a business key
 */
record InboxRow(long subscriptionId, long bornMs, byte[] rowKey, byte[] messageId) {
    /** The width of {@code message_id} on MySQL. */
    private static final int MAX_IDENTITY_BYTES = 1024;

    /** {@code businessKey} may be null. */
    static InboxRow of(String group, ReceivedMessage message, Function<ReceivedMessage, String> businessKey) {
        var identity = message.id() + "#" + Fingerprint.of(String.join(" ", message.keys()), message.body());
        var key = businessKey == null ? identity : businessKey.apply(message);
        if (message.id() == null || message.id().isEmpty() || key == null || key.isEmpty()) {
            throw new CheckbackException("message " + message.id() + " of " + message.topic() + " has no id or no key for the inbox");
        }
        if (bytes(identity).length > MAX_IDENTITY_BYTES) {
            throw new CheckbackException("the id and its fingerprint take " + bytes(identity).length
                    + " bytes, but the limit is " + MAX_IDENTITY_BYTES);
        }
        var digest = digest(group, message.topic(), requireNonNullElse(message.tag(), ""), key);
        boolean isIdentity = key.equals(identity);
        return new InboxRow(subscriptionId(group, message.topic()), bornMsWithDelay(message),
                rowKey(isIdentity ? message.id() : "", key, digest), isIdentity ? null : bytes(identity));
    }

    /** A message without a born time counts as sent now. */
    private static long bornMsWithDelay(ReceivedMessage message) {
        long bornMs = message.bornMs();
        return bornMs > 0 ? bornMs + Math.min(delayMsOf(message), Long.MAX_VALUE - bornMs) : System.currentTimeMillis();
    }

    private static long delayMsOf(ReceivedMessage message) {
        try {
            return Math.max(0, Long.parseLong(message.properties().getOrDefault(ReceivedMessage.DELAY_PROPERTY, "0")));
        } catch (NumberFormatException malformed) {
            return 0;
        }
    }

    private static long subscriptionId(String group, String topic) {
        var hashes = ByteBuffer.allocate(Long.BYTES)
                .put(sha256().digest(bytes(group)), 0, 4)
                .put(sha256().digest(bytes(topic)), 0, 4);
        return hashes.getLong(0) & Long.MAX_VALUE;
    }

    private static byte[] rowKey(String messageId, String key, byte[] digest) {
        if (messageId.length() >= 32 && messageId.chars().allMatch(HexFormat::isHexDigit)) {
            // The id's time and counter keep the rows roughly in time order. The ids of gRPC clients have 34 digits.
            var digits = messageId.length() == 34
                    ? messageId.substring(18, 26) + messageId.substring(30)
                    : messageId.substring(messageId.length() - 12);
            return ByteBuffer.allocate(6 + 9).put(HexFormat.of().parseHex(digits)).put(digest, 0, 9).array();
        }
        var text = bytes(key);
        int length = Math.min(text.length, 32);
        return ByteBuffer.allocate(1 + length + 16).put((byte) 0xFF).put(text, 0, length).put(digest, 0, 16).array();
    }

    private static byte[] digest(String... parts) {
        var digest = sha256();
        for (var part : parts) {
            digest.update(ByteBuffer.allocate(Integer.BYTES).putInt(bytes(part).length).array());
            digest.update(bytes(part));
        }
        return digest.digest();
    }

    private static MessageDigest sha256() {
        try {
            return MessageDigest.getInstance("SHA-256");
        } catch (NoSuchAlgorithmException cause) {
            throw new IllegalStateException("every Java platform has SHA-256", cause);
        }
    }

    private static byte[] bytes(String text) {
        return text.getBytes(UTF_8);
    }
}
