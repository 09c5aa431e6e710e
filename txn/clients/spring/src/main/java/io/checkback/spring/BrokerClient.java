package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.checkback.spring.Dispatcher.Delivery;
import io.checkback.spring.wire.AckMessageEntry;
import io.checkback.spring.wire.AckMessageRequest;
import io.checkback.spring.wire.ChangeInvisibleDurationRequest;
import io.checkback.spring.wire.ClientType;
import io.checkback.spring.wire.Code;
import io.checkback.spring.wire.FilterExpression;
import io.checkback.spring.wire.FilterType;
import io.checkback.spring.wire.HeartbeatRequest;
import io.checkback.spring.wire.Message;
import io.checkback.spring.wire.MessageQueue;
import io.checkback.spring.wire.MessagingServiceGrpc;
import io.checkback.spring.wire.MessagingServiceGrpc.MessagingServiceBlockingStub;
import io.checkback.spring.wire.NotifyClientTerminationRequest;
import io.checkback.spring.wire.QueryRouteRequest;
import io.checkback.spring.wire.ReceiveMessageRequest;
import io.checkback.spring.wire.Resource;
import io.checkback.spring.wire.Status;
import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.StatusRuntimeException;
import io.grpc.TlsChannelCredentials;
import io.grpc.stub.MetadataUtils;
import java.io.File;
import java.io.IOException;
import java.net.URI;
import java.security.GeneralSecurityException;
import java.time.Duration;
import java.time.Instant;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import javax.net.ssl.SSLException;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.util.Assert;
import org.springframework.util.StringUtils;

/** The gRPC calls of one consumer. After a failure it connects to the next address. */
final class BrokerClient {
    private static final String VERSION = "0.1.0";
    /** A consumer that stops waits for its open receives, because a cancelled one may lose a message, which then uses an attempt. */
    private static final Duration LONG_POLL = Duration.ofSeconds(2);
    /** This is above gRPC's default of 4 MiB, which a body alone may take. */
    private static final int MAX_RESPONSE_BYTES = 16 << 20;
    /** The broker keeps this much of a handler's error. */
    private static final int MAX_ERROR_BYTES = 1024;
    private static final DateTimeFormatter DATE_TIME =
            DateTimeFormatter.ofPattern("yyyyMMdd'T'HHmmss'Z'").withZone(ZoneOffset.UTC);

    /** No broker has responded, so none has rejected the request. */
    static final class UnreachableException extends CheckbackException {
        private static final long serialVersionUID = 1;

        UnreachableException(String message, Throwable cause) {
            super(message, cause);
        }
    }

    /** A received message. Each change of its invisible time replaces its receipt handle, so it locks this object. */
    static final class Receipt {
        final Delivery delivery;
        final long offset;
        /** While this is true, an expiry uses no attempt. */
        boolean isSuspended;
        private String receiptHandle;

        private Receipt(ConsumerOptions options, Message received) {
            var system = received.getSystemProperties();
            long bornMs = system.getBornTimestamp().getSeconds() * 1000 + system.getBornTimestamp().getNanos() / 1_000_000;
            var message = new ReceivedMessage(system.getMessageId(), options.topic(), received.getBody().toByteArray(),
                    system.getTag().isEmpty() ? null : system.getTag(), List.copyOf(system.getKeysList()),
                    received.getUserPropertiesMap(), bornMs, Math.max(system.getDeliveryAttempt(), 1),
                    system.getMessageGroup().isEmpty() ? null : system.getMessageGroup());
            delivery = new Delivery(message, system.getQueueId(), options.ordered());
            offset = system.getQueueOffset();
            receiptHandle = system.getReceiptHandle();
        }
    }

    private final CheckbackProperties properties;
    private final ConsumerOptions options;
    private final Resource group;
    private final Resource topic;
    private final List<URI> addresses;
    private final ChannelCredentials credentials;
    private final String clientId = "checkback@" + ProcessHandle.current().pid() + "@" + UUID.randomUUID();
    private int nextAddress;
    /** Null before the first call, and after a failure. */
    private ManagedChannel channel;
    private boolean isClosed;

    BrokerClient(CheckbackProperties properties, ConsumerOptions options) {
        this.properties = properties;
        this.options = options;
        this.group = Resource.newBuilder().setName(options.group()).build();
        this.topic = Resource.newBuilder().setName(options.topic()).build();
        this.addresses = properties.brokerAddresses();
        this.credentials = channelCredentials(properties);
    }

    private static ChannelCredentials channelCredentials(CheckbackProperties properties) {
        if (!StringUtils.hasText(properties.tlsCaFile())) {
            return properties.tlsEnabled() ? TlsChannelCredentials.create() : InsecureChannelCredentials.create();
        }
        try {
            return TlsChannelCredentials.newBuilder().trustManager(new File(properties.tlsCaFile())).build();
        } catch (IOException cause) {
            throw new CheckbackException("checkback.tls-ca-file: cannot read " + properties.tlsCaFile(), cause);
        }
    }

    /** The broker creates a missing topic, if its settings allow that. */
    void queryRoute() {
        var request = QueryRouteRequest.newBuilder().setTopic(topic).build();
        // Only a call that has no effect may go to the next address at once.
        for (int tries = 1; ; tries++) {
            try {
                call(Duration.ZERO, new Metadata(), stub -> stub.queryRoute(request).getStatus());
                return;
            } catch (UnreachableException outage) {
                if (tries == addresses.size()) {
                    throw outage;
                }
            }
        }
    }

    /** The broker needs the filter before the first receive. Otherwise another member could skip this one's messages. */
    void heartbeat() {
        var headers = new Metadata();
        headers.put(key("x-checkback-topic"), options.topic());
        headers.put(Metadata.Key.of("x-checkback-tags-bin", Metadata.BINARY_BYTE_MARSHALLER), options.tags().getBytes(UTF_8));
        var request = HeartbeatRequest.newBuilder().setGroup(group).setClientType(ClientType.SIMPLE_CONSUMER).build();
        call(Duration.ZERO, headers, stub -> stub.heartbeat(request).getStatus());
    }

    List<Receipt> receive(int count) {
        var headers = new Metadata();
        headers.put(key("x-checkback-consume-from"), "first");
        headers.put(key("x-checkback-consume-order"), options.ordered() ? "true" : "key");
        var request = ReceiveMessageRequest.newBuilder()
                .setGroup(group)
                .setMessageQueue(MessageQueue.newBuilder().setTopic(topic))
                .setFilterExpression(FilterExpression.newBuilder().setType(FilterType.TAG).setExpression(options.tags()))
                .setBatchSize(count)
                .setInvisibleDuration(toProto(properties.invisibleTimeOrDefault()))
                .setLongPollingTimeout(toProto(LONG_POLL))
                .build();
        var receipts = new ArrayList<Receipt>();
        call(LONG_POLL, headers, stub -> {
            var status = Status.getDefaultInstance();
            for (var responses = stub.receiveMessage(request); responses.hasNext(); ) {
                var response = responses.next();
                if (response.hasStatus()) {
                    status = response.getStatus();
                } else if (response.hasMessage()) {
                    receipts.add(new Receipt(options, response.getMessage()));
                }
            }
            return status;
        });
        return receipts;
    }

    void acknowledge(List<Receipt> receipts) {
        var request = AckMessageRequest.newBuilder().setGroup(group).setTopic(topic);
        for (var receipt : receipts) {
            request.addEntries(
                    AckMessageEntry.newBuilder().setMessageId(receipt.delivery.message.id()).setReceiptHandle(receipt.receiptHandle));
        }
        call(Duration.ZERO, new Metadata(), stub -> stub.ackMessage(request.build()).getStatus());
    }

    /** Makes the message invisible for this time from now. */
    void hide(Receipt receipt, Duration duration, boolean suspend) {
        hide(receipt, duration, suspend, new Metadata());
    }

    /** Returns a message whose handler has thrown, with its error. */
    void report(Receipt receipt, FailureReport report) {
        var headers = new Metadata();
        headers.put(Metadata.Key.of("x-checkback-error-bin", Metadata.BINARY_BYTE_MARSHALLER), describe(receipt.delivery.failure));
        if (report.outcome() != null) {
            headers.put(key("x-checkback-outcome"), report.outcome());
        }
        hide(receipt, report.invisibleTime(), report.suspend(), headers);
    }

    /** Returns the type and the message of a failure and of its cause. The broker replaces a character that the limit has cut. */
    private static byte[] describe(Throwable failure) {
        var text = String.valueOf(failure);
        var cause = failure.getCause();
        if (cause != null && !text.contains(String.valueOf(cause))) {
            text += "; caused by " + cause;
        }
        var bytes = text.getBytes(UTF_8);
        return Arrays.copyOf(bytes, Math.min(bytes.length, MAX_ERROR_BYTES));
    }

    private void hide(Receipt receipt, Duration duration, boolean suspend, Metadata headers) {
        synchronized (receipt) {
            receipt.isSuspended = suspend;
            var request = ChangeInvisibleDurationRequest.newBuilder()
                    .setGroup(group)
                    .setTopic(topic)
                    .setMessageId(receipt.delivery.message.id())
                    .setReceiptHandle(receipt.receiptHandle)
                    .setInvisibleDuration(toProto(duration))
                    .setSuspend(suspend)
                    .build();
            call(Duration.ZERO, headers, stub -> {
                var response = stub.changeInvisibleDuration(request);
                if (response.getStatus().getCode() == Code.OK) {
                    receipt.receiptHandle = response.getReceiptHandle();
                }
                return response.getStatus();
            });
        }
    }

    void leave() {
        var request = NotifyClientTerminationRequest.newBuilder().setGroup(group).build();
        call(Duration.ZERO, new Metadata(), stub -> stub.notifyClientTermination(request).getStatus());
    }

    synchronized void close() {
        isClosed = true;
        discard(channel);
    }

    private void call(Duration wait, Metadata headers, Function<MessagingServiceBlockingStub, Status> request) {
        var current = channel();
        var responseHeaders = new AtomicReference<Metadata>();
        var stub = MessagingServiceGrpc.newBlockingStub(current)
                .withDeadlineAfter(wait.plus(properties.requestTimeout()).toMillis(), TimeUnit.MILLISECONDS)
                .withInterceptors(MetadataUtils.newAttachHeadersInterceptor(sign(headers)),
                        MetadataUtils.newCaptureMetadataInterceptor(responseHeaders, new AtomicReference<>()));
        Status status;
        try {
            status = request.apply(stub);
        } catch (StatusRuntimeException failure) {
            discard(current);
            var message = "the call to " + current.authority() + " failed (" + NestedExceptionUtils.getMostSpecificCause(failure)
                    + "): check the broker, checkback.broker and TLS";
            boolean isOutage = switch (failure.getStatus().getCode()) {
                case UNAVAILABLE, DEADLINE_EXCEEDED -> !(failure.getCause() instanceof SSLException);
                default -> false;
            };
            throw isOutage ? new UnreachableException(message, failure) : new CheckbackException(message, failure);
        }
        var rejection = status.getMessage() + " (status " + status.getCodeValue() + ")";
        if (status.getCodeValue() >= Code.INTERNAL_ERROR_VALUE) {
            // This broker may be cut off from its master.
            discard(current);
            throw new UnreachableException(rejection, null);
        }
        if (status.getCode() != Code.OK && status.getCode() != Code.MESSAGE_NOT_FOUND) {
            throw new CheckbackException(rejection);
        }
        if (!responseHeaders.get().containsKey(key("x-checkback-broker"))) {
            throw new CheckbackException("the server is not a Checkback broker: Apache RocketMQ's proxy is not supported");
        }
    }

    private synchronized ManagedChannel channel() {
        Assert.state(!isClosed, "the consumer is closed");
        if (channel == null) {
            var address = addresses.get(nextAddress);
            nextAddress = (nextAddress + 1) % addresses.size();
            channel = Grpc.newChannelBuilder("dns:///" + address.getAuthority(), credentials)
                    .maxInboundMessageSize(MAX_RESPONSE_BYTES)
                    .build();
        }
        return channel;
    }

    /** Lets the channel's open calls finish. */
    private synchronized void discard(ManagedChannel failed) {
        if (channel != null && channel == failed) {
            channel.shutdown();
            channel = null;
        }
    }

    private Metadata sign(Metadata headers) {
        var now = DATE_TIME.format(Instant.now());
        headers.put(key("x-mq-client-id"), clientId);
        headers.put(key("x-mq-language"), "JAVA");
        headers.put(key("x-mq-client-version"), VERSION);
        headers.put(key("x-mq-date-time"), now);
        if (StringUtils.hasText(properties.accessKey())) {
            try {
                var mac = Mac.getInstance("HmacSHA1");
                mac.init(new SecretKeySpec(properties.secretKey().getBytes(UTF_8), "HmacSHA1"));
                var signature = HexFormat.of().withUpperCase().formatHex(mac.doFinal(now.getBytes(UTF_8)));
                headers.put(key("authorization"), "MQv2-HMAC-SHA1 Credential=" + properties.accessKey()
                        + ", SignedHeaders=x-mq-date-time, Signature=" + signature);
            } catch (GeneralSecurityException cause) {
                throw new IllegalStateException("every Java platform has HmacSHA1", cause);
            }
        }
        return headers;
    }

    private static Metadata.Key<String> key(String name) {
        return Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER);
    }

    private static com.google.protobuf.Duration toProto(Duration duration) {
        return com.google.protobuf.Duration.newBuilder().setSeconds(duration.getSeconds()).setNanos(duration.getNano()).build();
    }
}
