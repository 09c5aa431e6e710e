package io.checkback.spring;

import java.nio.ByteBuffer;
import java.util.UUID;

/** The version 7 UUID that links a half message to its marker. */
record TransactionId(UUID uuid) {
    static TransactionId at(long unixMillis) {
        var random = UUID.randomUUID();
        long high = unixMillis << 16 | 0x7000 | random.getMostSignificantBits() & 0x0fff;
        // Versions 4 and 7 have the same variant bits in the low half.
        return new TransactionId(new UUID(high, random.getLeastSignificantBits()));
    }

    static TransactionId of(byte[] bytes) {
        var buffer = ByteBuffer.wrap(bytes);
        return new TransactionId(new UUID(buffer.getLong(), buffer.getLong()));
    }

    long unixMillis() {
        return uuid.getMostSignificantBits() >>> 16;
    }

    byte[] bytes() {
        return ByteBuffer.allocate(16)
                .putLong(uuid.getMostSignificantBits())
                .putLong(uuid.getLeastSignificantBits())
                .array();
    }
}
