package io.checkback.spring;

import static org.springframework.util.StringUtils.hasText;

import java.io.File;
import java.util.function.Consumer;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.netty.TlsSystemConfig;
import org.springframework.util.Assert;

/** Creates official clients with the configured address, credentials and TLS. The caller starts and stops them. */
public class RocketMqClients {
    /** No checker may have this group. Each producer has its own connections, so all can share the name. */
    private static final String SENDER_GROUP = "checkback-sender";
    /** How long a consumer that shuts down waits for its running handlers. */
    private static final long SHUTDOWN_TIMEOUT_MS = 10_000;

    private final CheckbackProperties properties;

    public RocketMqClients(CheckbackProperties properties) {
        Assert.isTrue(hasText(properties.accessKey()) == hasText(properties.secretKey()),
                "set both checkback.access-key and checkback.secret-key, or neither");
        if (hasText(properties.tlsCaFile())) {
            trust(properties.tlsCaFile());
        }
        this.properties = properties;
    }

    /** Returns a plain producer. It is not in the checker's group, because it would receive checks and drop them. */
    public DefaultMQProducer producer() {
        var producer = configure(new DefaultMQProducer(SENDER_GROUP, credentials()));
        producer.setSendMsgTimeout(Math.toIntExact(properties.sendTimeout().toMillis()));
        return producer;
    }

    /**
     * Returns a push consumer that acknowledges a message when the listener returns. It waits while the listener throws
     * {@link DatabaseUnavailableException}. After any other exception it tries once more, and then the broker retries
     * the message. A new group starts at the first offset.
     */
    public DefaultMQPushConsumer consumer(String group, Consumer<MessageExt> listener) {
        var consumer = configure(new InboxPushConsumer(group, credentials(), listener));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAwaitTerminationMillisWhenShutdown(SHUTDOWN_TIMEOUT_MS);
        return consumer;
    }

    private <C extends ClientConfig> C configure(C client) {
        client.setNamesrvAddr(properties.nameServer());
        if (hasText(properties.tlsCaFile())) {
            client.setUseTLS(true);
        }
        return client;
    }

    private RPCHook credentials() {
        if (!hasText(properties.accessKey())) {
            return null;
        }
        return new AclClientRPCHook(new SessionCredentials(properties.accessKey(), properties.secretKey()));
    }

    /** The official client has these settings once for the whole JVM. By default it trusts every certificate. */
    private static void trust(String caFile) {
        Assert.isTrue(new File(caFile).canRead(), "checkback.tls-ca-file: cannot read " + caFile);
        TlsSystemConfig.tlsTestModeEnable = false;
        TlsSystemConfig.tlsClientAuthServer = true;
        TlsSystemConfig.tlsClientTrustCertPath = caFile;
    }
}
