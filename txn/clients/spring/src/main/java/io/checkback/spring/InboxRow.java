package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNullElse;

import java.util.zip.CRC32;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/** The row of {@code checkback_inbox} that identifies a message in all of its deliveries. Knows no database. */
record InboxRow(String group, String topic, String tag, String key, String messageId, long fingerprint) {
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
        var crc = new CRC32();
        crc.update(requireNonNullElse(message.getBody(), new byte[0]));
        var topic = message.getTopic().startsWith(MixAll.RETRY_GROUP_TOPIC_PREFIX)
                ? requireNonNullElse(message.getProperty(MessageConst.PROPERTY_RETRY_TOPIC), message.getTopic())
                : message.getTopic();
        var key = "%s#%08x".formatted(id, crc.getValue());
        return new InboxRow(group, topic, requireNonNullElse(message.getTags(), ""), key, id, crc.getValue());
    }

    InboxRow withKey(String businessKey) {
        return new InboxRow(group, topic, tag, businessKey, messageId, fingerprint);
    }

    Object[] primaryKey() {
        return new Object[] {bytes(group), bytes(topic), bytes(tag), bytes(key)};
    }

    Object[] columns(long createdMs) {
        return new Object[] {bytes(group), bytes(topic), bytes(tag), bytes(key), bytes(messageId), fingerprint, createdMs};
    }

    private static byte[] bytes(String text) {
        return text.getBytes(UTF_8);
    }
}
