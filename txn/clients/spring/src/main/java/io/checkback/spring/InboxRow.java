package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNullElse;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Map;
import java.util.Set;
import java.util.zip.CRC32;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/** The row of {@code checkback_inbox} that identifies a message in all of its deliveries. Knows no database. */
record InboxRow(String group, String topic, String tag, String key, String messageId, long fingerprint, long bornMs) {
    /** The width of the columns. A longer value is rejected, because cutting could make two values equal. */
    private static final int MAX_BYTES = 1024;
    /** All copies from an outbox of the Rust SDK share this id. */
    private static final String OUTBOX_ID = "CHECKBACK_OUTBOX_TX_ID";
    /** A fingerprint leaves out the reserved properties of the SQL contract. */
    private static final Set<String> RESERVED_NAMES = Set.of("""
            1ST_POP_TIME ARRIVE_TIME BORN_TIMESTAMP BUYER_ID CHECK_IMMUNITY_TIME_IN_SECONDS CLUSTER CONSUME_START_TIME
            CORRECTION_FLAG CORRELATION_ID DELAY DLQ_ORIGIN_MESSAGE_ID DLQ_ORIGIN_TOPIC DUP_INFO EXTEND_UNIQ_INFO
            INNER_MULTI_DISPATCH INNER_MULTI_QUEUE_OFFSET INSTANCE_ID KEYS MAX_OFFSET MAX_RECONSUME_TIMES MIN_OFFSET
            MQ2_FLAG MSG_REGION MSG_TYPE ORIGIN_GROUP ORIGIN_MESSAGE_ID PGROUP POP_CK POP_CK_OFFSET PUSH_REPLY_TIME
            REAL_QID REAL_TOPIC RECONSUME_TIME REPLY_TO_CLIENT RETRY_TOPIC TAGS TIMER_DELAY_LEVEL TIMER_DELAY_MS
            TIMER_DELAY_SEC TIMER_DELIVER_MS TIMER_DEL_UNIQKEY TIMER_DEQUEUE_MS TIMER_ENQUEUE_MS TIMER_OUT_MS
            TIMER_ROLL_LABEL TIMER_ROLL_TIMES TRACE_CONTEXT TRACE_ON TRANSACTION_CHECK_TIMES TRANSFER_FLAG
            TRANS_OFFSET TRAN_MSG TRAN_PREPARED_QUEUE_OFFSET TTL UNIQ_KEY WAIT _SYS_MSG_PRIORITY_ __BORNHOST __CRC32#
            __LITE_TOPIC __SHARDINGKEY __transactionId__ traceparent tracestate
            """.strip().split("\\s+"));
    private static final Set<String> RESERVED_PREFIXES = Set.of("CHECKBACK_", "__RMQ.TRANSIENT.");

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
        var uniqueKey = requireNonNullElse(
                message.getProperty(MessageConst.PROPERTY_UNIQ_CLIENT_MESSAGE_ID_KEYIDX), message.getMsgId());
        var id = requireNonNullElse(message.getProperty(OUTBOX_ID), uniqueKey);
        long fingerprint = fingerprintOf(message);
        var topic = message.getTopic().startsWith(MixAll.RETRY_GROUP_TOPIC_PREFIX)
                ? requireNonNullElse(message.getProperty(MessageConst.PROPERTY_RETRY_TOPIC), message.getTopic())
                : message.getTopic();
        var key = "%s#%08x".formatted(id, fingerprint);
        var tag = requireNonNullElse(message.getTags(), "");
        return new InboxRow(group, topic, tag, key, id, fingerprint, message.getBornTimestamp());
    }

    private static long fingerprintOf(MessageExt message) {
        var entries = new ArrayList<String>();
        for (var key : requireNonNullElse(message.getKeys(), "").split(" ")) {
            if (!key.isEmpty()) {
                entries.add("KEYS=" + key);
            }
        }
        requireNonNullElse(message.getProperties(), Map.<String, String>of()).forEach((name, value) -> {
            boolean isReserved = RESERVED_NAMES.contains(name) || RESERVED_PREFIXES.stream().anyMatch(name::startsWith);
            if (!isReserved && !value.isEmpty()) {
                entries.add(name + "=" + value);
            }
        });
        var crc = new CRC32();
        crc.update(requireNonNullElse(message.getBody(), new byte[0]));
        entries.stream().mapToLong(InboxRow::checksum).distinct().sorted()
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
