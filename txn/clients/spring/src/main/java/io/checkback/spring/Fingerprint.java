package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.zip.CRC32;

/** The checksum that tells two messages with one id apart, as docs/reference/sql-contract.md defines it. It must not change. */
final class Fingerprint {
    private Fingerprint() {}

    /** Returns eight hexadecimal digits. Spaces separate the keys. */
    static String of(String keys, byte[] body) {
        var crc = new CRC32();
        crc.update(body);
        Arrays.stream(keys.split(" ")).filter(key -> !key.isEmpty()).mapToLong(Fingerprint::checksum).distinct().sorted()
                .forEachOrdered(entry -> crc.update(ByteBuffer.allocate(Integer.BYTES).putInt((int) entry).array()));
        return HexFormat.of().toHexDigits((int) crc.getValue());
    }

    private static long checksum(String text) {
        var crc = new CRC32();
        crc.update(text.getBytes(UTF_8));
        return crc.getValue();
    }
}
