package io.checkback.spring;

import java.lang.reflect.Type;

/**
 * Converts payloads other than {@code byte[]} and {@code String}. The starter's bean writes JSON with the application's
 * Jackson mapper. A bean of your own replaces it, and must be thread-safe.
 */
public interface PayloadCodec {
    /** Returns the body of a message. An exception fails the publish. */
    byte[] encode(Object payload);

    /** Returns the argument of a listener whose parameter has this type. An exception fails the delivery. */
    Object decode(byte[] body, Type type);
}
