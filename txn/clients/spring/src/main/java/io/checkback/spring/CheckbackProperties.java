package io.checkback.spring;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.util.Assert;
import org.springframework.util.StringUtils;

/**
 * The properties below {@code checkback}.
 *
 * @param broker gRPC addresses of the brokers, as host:port, separated by semicolons. Only consumers use them.
 * @param group Producer group of the published messages, as given to the relay with --group.
 * @param accessKey Name of the broker's user.
 * @param secretKey Password of the broker's user.
 * @param tlsEnabled Whether to connect with TLS and trust the JVM's trust store, which has the public CAs.
 * @param tlsCaFile PEM file of the CA that signed the brokers' certificates. Setting it turns TLS on, and replaces the trust store.
 * @param requestTimeout How long a consumer waits for the broker's response.
 * @param invisibleTime Time after which the broker delivers a message again after a crash, by default 30 seconds. If it is set,
 *     it also replaces the group's retry intervals after a failure.
 */
@ConfigurationProperties("checkback")
public record CheckbackProperties(
        @DefaultValue("127.0.0.1:8081") String broker,
        @DefaultValue("default") String group,
        String accessKey,
        String secretKey,
        @DefaultValue("false") boolean tlsEnabled,
        String tlsCaFile,
        @DefaultValue("3s") Duration requestTimeout,
        Duration invisibleTime) {
    private static final Duration DEFAULT_INVISIBLE_TIME = Duration.ofSeconds(30);

    /** Removes the byte order mark and the line break that a credential has if it holds a whole file. */
    public CheckbackProperties {
        accessKey = withoutFileFraming(accessKey);
        secretKey = withoutFileFraming(secretKey);
    }

    private static String withoutFileFraming(String value) {
        return value == null ? null : value.replaceAll("^\\uFEFF|[\\r\\n]+\\z", "");
    }

    Duration invisibleTimeOrDefault() {
        return invisibleTime == null ? DEFAULT_INVISIBLE_TIME : invisibleTime;
    }

    /** Throws for settings with which a consumer cannot work, or would reveal its credentials. */
    List<URI> brokerAddresses() {
        Assert.isTrue(invisibleTimeOrDefault().toSeconds() >= 1 && invisibleTimeOrDefault().toHours() < 12,
                "checkback.invisible-time must be at least a second, and less than 12 hours");
        Assert.isTrue(StringUtils.hasText(accessKey) == StringUtils.hasText(secretKey),
                "set both checkback.access-key and checkback.secret-key, or neither");
        return Stream.of(broker.split(";")).map(String::strip).map(address -> {
            Assert.isTrue(address.matches("([\\w.-]+|\\[[\\w:.]+]):\\d{1,5}"), "checkback.broker: expected host:port, got " + address);
            boolean isLoopback = address.matches("(localhost|127(\\.\\d+){3}|\\[::1]):\\d+");
            Assert.isTrue(isLoopback || !StringUtils.hasText(accessKey) || tlsEnabled || StringUtils.hasText(tlsCaFile),
                    "credentials for " + address + " need TLS: set checkback.tls-enabled or checkback.tls-ca-file");
            return URI.create("//" + address);
        }).toList();
    }

    /** Omits the secret key. */
    @Override
    public String toString() {
        return "CheckbackProperties[broker=" + broker + ", group=" + group + "]";
    }
}
