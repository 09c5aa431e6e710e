package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNullElse;

import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.zip.CRC32;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/** The row of {@code checkback_inbox} that identifies a message in all of its deliveries. Knows no database. */
record InboxRow(String group, String topic, String tag, String key, String messageId, long fingerprint, long bornMs) {
    /** The width of the columns. A longer value is rejected, because cutting could make two values equal. */
    private static final int MAX_BYTES = 1024;

    InboxRow {
        if (key.isEmpty()) {
            throw new CheckbackException("the inbox key of message " + messageId + " is empty");
        }
        for (var value : new String[] {tag, key, messageId}) {
            if (value.getBytes(UTF_8).length > MAX_BYTES) {
                throw new CheckbackException(
                        "the tag, key or id of message " + messageId + " is longer than " + MAX_BYTES + " bytes");
            }
        }
    }

    static InboxRow of(String group, MessageExt message) {
        var id = requireNonNullElse(
                message.getProperty(MessageConst.PROPERTY_UNIQ_CLIENT_MESSAGE_ID_KEYIDX), message.getMsgId());
        long fingerprint = fingerprintOf(message);
        var topic = message.getTopic().startsWith(MixAll.RETRY_GROUP_TOPIC_PREFIX)
                ? requireNonNullElse(message.getProperty(MessageConst.PROPERTY_RETRY_TOPIC), message.getTopic())
                : message.getTopic();
        var key = "%s#%08x".formatted(id, fingerprint);
        var tag = requireNonNullElse(message.getTags(), "");
        return new InboxRow(group, topic, tag, key, id, fingerprint, message.getBornTimestamp());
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
        return new InboxRow(group, topic, tag, businessKey, messageId, fingerprint, bornMs);
    }

    /** A message without a born time counts as sent now. */
    long bornMsOr(long nowMs) {
        return bornMs > 0 ? bornMs : nowMs;
    }

    Object[] primaryKey() {
        return new Object[] {bytes(group), bytes(topic), bytes(tag), bytes(key)};
    }

    Object[] columns(long createdMs) {
        return new Object[] {
            bytes(group), bytes(topic), bytes(tag), bytes(key), bytes(messageId), fingerprint, bornMsOr(createdMs), createdMs
        };
    }

    Object[] bornAndPrimaryKey() {
        return new Object[] {bornMs, bytes(group), bytes(topic), bytes(tag), bytes(key)};
    }

    Object[] horizonQuery(long nowMs) {
        return new Object[] {bytes(group), bytes(topic), bornMs, nowMs};
    }

    private static byte[] bytes(String text) {
        return text.getBytes(UTF_8);
    }
}
