package io.checkback.spring;

import io.netty.buffer.ByteBufAllocator;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelPromise;
import io.netty.handler.ssl.ApplicationProtocolConfig;
import io.netty.handler.ssl.ClientAuth;
import io.netty.handler.ssl.IdentityCipherSuiteFilter;
import io.netty.handler.ssl.JdkSslContext;
import io.netty.handler.ssl.SslContextBuilder;
import io.netty.handler.ssl.SslHandler;
import io.netty.handler.ssl.SslProvider;
import java.io.File;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.security.cert.CertificateException;
import java.util.UUID;
import javax.net.ssl.SSLException;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.impl.MQClientManager;
import org.apache.rocketmq.remoting.RPCHook;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.util.Assert;

/** Makes an official client verify each server's certificate and host name. It changes no other client of the JVM. */
final class ClientTls extends JdkSslContext {
    private static final Log LOG = LogFactory.getLog(ClientTls.class);

    /** The context that creates all SSL engines. This class extends JdkSslContext only to fit the client's field. */
    private final JdkSslContext verifying;

    private ClientTls(JdkSslContext verifying) {
        super(verifying.context(), true, null, IdentityCipherSuiteFilter.INSTANCE, ApplicationProtocolConfig.DISABLED,
                ClientAuth.NONE, null, false);
        this.verifying = verifying;
    }

    static ClientTls trusting(String caFile) {
        try {
            return new ClientTls((JdkSslContext) SslContextBuilder.forClient()
                    .sslProvider(SslProvider.JDK)
                    .trustManager(new File(caFile))
                    .endpointIdentificationAlgorithm("HTTPS")
                    .build());
        } catch (SSLException | IllegalArgumentException cause) {
            throw new CheckbackException("checkback.tls-ca-file: cannot read a PEM certificate from " + caFile, cause);
        }
    }

    /** Turns TLS on for a client that is about to start. */
    void install(ClientConfig client, RPCHook credentials) {
        Assert.state(!client.isEnableTrace(), "RocketMQ's message trace would not verify servers: turn enableTrace off");
        client.setUseTLS(true);
        // Clients with the same name share their connections. The start finds this instance by its name.
        client.setInstanceName(client.getInstanceName() + "#" + UUID.randomUUID());
        var instance = MQClientManager.getInstance().getOrCreateMQClientInstance(client, credentials);
        // The client has no setter or factory for this protected field. If a version lacks the field, this throws.
        new DirectFieldAccessor(instance.getMQClientAPIImpl().getRemotingClient()).setPropertyValue("sslContext", this);
    }

    /**
     * Returns a placeholder that replaces itself with a verifying handler when the channel connects. Verification needs
     * the peer's host name, which the client does not pass here.
     */
    @Override
    protected SslHandler newHandler(ByteBufAllocator allocator, boolean startTls) {
        return new SslHandler(verifying.newEngine(allocator)) {
            @Override
            public void connect(
                    ChannelHandlerContext context, SocketAddress peer, SocketAddress local, ChannelPromise promise) {
                context.pipeline().replace(this, context.name(), handlerFor(allocator, (InetSocketAddress) peer));
                context.connect(peer, local, promise);
            }
        };
    }

    private SslHandler handlerFor(ByteBufAllocator allocator, InetSocketAddress peer) {
        // Unlike getHostName, this does not let a reverse DNS lookup choose the name.
        var handler = verifying.newHandler(allocator, peer.getHostString(), peer.getPort());
        // The client's own exception omits the reason.
        handler.handshakeFuture().addListener(handshake -> {
            if (!handshake.isSuccess() && handshake.cause().getCause() instanceof CertificateException rejection) {
                LOG.warn("rejected the certificate of " + peer + ": " + rejection.getMessage()
                        + "; it must name this host, and be signed by the CA in checkback.tls-ca-file");
            }
        });
        return handler;
    }
}
