package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNullElse;

import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.sql.Types;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.zip.CRC32;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.springframework.jdbc.core.SqlParameterValue;

/** The row of {@code checkback_inbox} that identifies a message in all of its deliveries. Knows no database. */
record InboxRow(String group, String topic, String tag, String key, String messageId, String identity, long bornMs) {
    /** The width of {@code message_id} on MySQL. */
    private static final int MAX_IDENTITY_BYTES = 1024;
    private static final String DELAY_PROPERTY = "CHECKBACK_DELAY_MS";

    InboxRow {
        if (messageId == null || messageId.isEmpty()) {
            throw new CheckbackException("a message of " + topic + " has no id, which the inbox needs");
        }
        if (key.isEmpty()) {
            throw new CheckbackException("the inbox key of message " + messageId + " is empty");
        }
        if (bytes(identity).length > MAX_IDENTITY_BYTES) {
            throw new CheckbackException("the id and the fingerprint of message " + messageId + " take "
                    + bytes(identity).length + " bytes, but the limit is " + MAX_IDENTITY_BYTES);
        }
    }

    static InboxRow of(String group, MessageExt message) {
        var id = requireNonNullElse(
                message.getProperty(MessageConst.PROPERTY_UNIQ_CLIENT_MESSAGE_ID_KEYIDX), message.getMsgId());
        var topic = message.getTopic().startsWith(MixAll.RETRY_GROUP_TOPIC_PREFIX)
                ? requireNonNullElse(message.getProperty(MessageConst.PROPERTY_RETRY_TOPIC), message.getTopic())
                : message.getTopic();
        var identity = "%s#%08x".formatted(id, fingerprintOf(message));
        var tag = requireNonNullElse(message.getTags(), "");
        return new InboxRow(group, topic, tag, identity, id, identity, bornMsWithDelay(message));
    }

    /** Returns 0 if the message has no born time. */
    private static long bornMsWithDelay(MessageExt message) {
        long bornMs = message.getBornTimestamp();
        return bornMs > 0 ? bornMs + Math.min(delayMsOf(message), Long.MAX_VALUE - bornMs) : 0;
    }

    private static long delayMsOf(MessageExt message) {
        try {
            return Math.max(0, Long.parseLong(requireNonNullElse(message.getProperty(DELAY_PROPERTY), "0")));
        } catch (NumberFormatException malformed) {
            return 0;
        }
    }

    private static long fingerprintOf(MessageExt message) {
        var keys = Arrays.stream(requireNonNullElse(message.getKeys(), "").split(" ")).filter(key -> !key.isEmpty());
        var crc = new CRC32();
        crc.update(requireNonNullElse(message.getBody(), new byte[0]));
        keys.mapToLong(InboxRow::checksum).distinct().sorted()
                .forEachOrdered(entry -> crc.update(ByteBuffer.allocate(Integer.BYTES).putInt((int) entry).array()));
        return crc.getValue();
    }

    private static long checksum(String text) {
        var crc = new CRC32();
        crc.update(bytes(text));
        return crc.getValue();
    }

    InboxRow withKey(String businessKey) {
        return new InboxRow(group, topic, tag, businessKey, messageId, identity, bornMs);
    }

    /** A message without a born time counts as sent now. */
    long bornMsOr(long nowMs) {
        return bornMs > 0 ? bornMs : nowMs;
    }

    long subscriptionId() {
        var hashes = ByteBuffer.allocate(Long.BYTES)
                .put(sha256().digest(bytes(group)), 0, 4)
                .put(sha256().digest(bytes(topic)), 0, 4);
        return hashes.getLong(0) & Long.MAX_VALUE;
    }

    byte[] rowKey() {
        if (key.equals(identity) && messageId.length() >= 32 && messageId.chars().allMatch(HexFormat::isHexDigit)) {
            // The id's time and counter keep the rows roughly in time order. The ids of gRPC clients have 34 digits.
            var digits = messageId.length() == 34
                    ? messageId.substring(18, 26) + messageId.substring(30)
                    : messageId.substring(messageId.length() - 12);
            return ByteBuffer.allocate(6 + 9).put(HexFormat.of().parseHex(digits)).put(digest(), 0, 9).array();
        }
        var text = bytes(key);
        int length = Math.min(text.length, 32);
        return ByteBuffer.allocate(1 + length + 16).put((byte) 0xFF).put(text, 0, length).put(digest(), 0, 16).array();
    }

    Object[] columns(long createdMs) {
        // For a null without a type, Spring may ask the server for the parameter's type.
        Object identityOrNull = key.equals(identity) ? new SqlParameterValue(Types.VARBINARY, null) : bytes(identity);
        return new Object[] {subscriptionId(), createdMs, bornMsOr(createdMs), rowKey(), identityOrNull};
    }

    private byte[] digest() {
        var digest = sha256();
        for (var part : new byte[][] {bytes(group), bytes(topic), bytes(tag), bytes(key)}) {
            digest.update(ByteBuffer.allocate(Integer.BYTES).putInt(part.length).array());
            digest.update(part);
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
