package io.checkback.spring;

import java.time.Duration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The properties below {@code checkback}.
 *
 * @param nameServer Addresses of the name servers, as host:port, separated by semicolons.
 * @param group Producer group, as given to txn-checker with --group. A service that only consumes needs none.
 * @param accessKey Name of the broker's user.
 * @param secretKey Password of the broker's user.
 * @param tlsCaFile PEM file of the CA that signed the servers' certificates. Setting it turns TLS on.
 * @param sendTimeout How long a publish waits for the broker, retries included. With an order key it limits each attempt.
 *     Consumers wait as long for a name server, and at least 3 s.
 */
@ConfigurationProperties("checkback")
public record CheckbackProperties(
        @DefaultValue("127.0.0.1:9876") String nameServer,
        String group,
        String accessKey,
        String secretKey,
        String tlsCaFile,
        @DefaultValue("3s") Duration sendTimeout) {

    /** Omits the secret key. */
    @Override
    public String toString() {
        return "CheckbackProperties[nameServer=" + nameServer + ", group=" + group + "]";
    }
}
