package io.checkback.spring;

import java.time.Duration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The properties below {@code checkback}.
 *
 * @param nameServer Addresses of the name servers, as host:port, separated by semicolons. Only consumers use them.
 * @param group Producer group of the published messages, as given to txn-relay with --group.
 * @param accessKey Name of the broker's user.
 * @param secretKey Password of the broker's user.
 * @param tlsCaFile PEM file of the CA that signed the servers' certificates. Setting it turns TLS on.
 * @param requestTimeout How long a consumer waits for a name server or for the response to a heartbeat.
 */
@ConfigurationProperties("checkback")
public record CheckbackProperties(
        @DefaultValue("127.0.0.1:9876") String nameServer,
        @DefaultValue("default") String group,
        String accessKey,
        String secretKey,
        String tlsCaFile,
        @DefaultValue("3s") Duration requestTimeout) {

    /** Omits the secret key. */
    @Override
    public String toString() {
        return "CheckbackProperties[nameServer=" + nameServer + ", group=" + group + "]";
    }
}
