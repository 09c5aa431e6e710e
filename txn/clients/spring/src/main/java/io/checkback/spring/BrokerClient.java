package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.checkback.spring.wire.AckMessageEntry;
import io.checkback.spring.wire.AckMessageRequest;
import io.checkback.spring.wire.AckMessageResponse;
import io.checkback.spring.wire.ChangeInvisibleDurationRequest;
import io.checkback.spring.wire.ChangeInvisibleDurationResponse;
import io.checkback.spring.wire.ClientType;
import io.checkback.spring.wire.Code;
import io.checkback.spring.wire.FilterExpression;
import io.checkback.spring.wire.FilterType;
import io.checkback.spring.wire.HeartbeatRequest;
import io.checkback.spring.wire.HeartbeatResponse;
import io.checkback.spring.wire.Message;
import io.checkback.spring.wire.MessageQueue;
import io.checkback.spring.wire.MessagingServiceGrpc;
import io.checkback.spring.wire.NotifyClientTerminationRequest;
import io.checkback.spring.wire.NotifyClientTerminationResponse;
import io.checkback.spring.wire.QueryRouteRequest;
import io.checkback.spring.wire.QueryRouteResponse;
import io.checkback.spring.wire.ReceiveMessageRequest;
import io.checkback.spring.wire.ReceiveMessageResponse;
import io.checkback.spring.wire.Resource;
import io.checkback.spring.wire.Status;
import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.StatusRuntimeException;
import io.grpc.TlsChannelCredentials;
import java.io.File;
import java.io.IOException;
import java.net.URI;
import java.security.GeneralSecurityException;
import java.time.Duration;
import java.time.Instant;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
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
    /** Lets the largest response arrive on a slow link. Pings detect a dead one. */
    private static final Duration DOWNLOAD_TIMEOUT = Duration.ofMinutes(5);
    private static final int PING_INTERVAL_SECONDS = 10;
    private static final int PING_TIMEOUT_SECONDS = 5;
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

    /** The broker has responded with an error of the client's making. */
    static final class StatusException extends CheckbackException {
        private static final long serialVersionUID = 1;

        private final int code;

        StatusException(String message, int code) {
            super(message);
            this.code = code;
        }

        /** The broker will reject the same call again, until somebody changes a user, a topic or a group. */
        boolean isRejection() {
            return code != Code.TOO_MANY_REQUESTS_VALUE;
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
                call(MessagingServiceGrpc.getQueryRouteMethod(), new Metadata(), request, QueryRouteResponse::getStatus);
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
        call(MessagingServiceGrpc.getHeartbeatMethod(), headers, request, HeartbeatResponse::getStatus);
    }

    List<Task> receive(int count) {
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
        var current = channel();
        var call = start(current, MessagingServiceGrpc.getReceiveMessageMethod(), headers, request, DOWNLOAD_TIMEOUT);
        // The status precedes the messages.
        call.requireResponseWithin(LONG_POLL.plus(properties.requestTimeout()));
        List<ReceiveMessageResponse> responses = await(current, call, ReceiveMessageResponse::getStatus);
        return responses.stream().filter(ReceiveMessageResponse::hasMessage).map(it -> newTask(it.getMessage())).toList();
    }

    private Task newTask(Message received) {
        var system = received.getSystemProperties();
        long bornMs = system.getBornTimestamp().getSeconds() * 1000 + system.getBornTimestamp().getNanos() / 1_000_000;
        var message = new ReceivedMessage(system.getMessageId(), options.topic(), received.getBody().toByteArray(),
                system.getTag().isEmpty() ? null : system.getTag(), List.copyOf(system.getKeysList()),
                received.getUserPropertiesMap(), bornMs, Math.max(system.getDeliveryAttempt(), 1),
                system.getMessageGroup().isEmpty() ? null : system.getMessageGroup());
        return new Task(message, system.getQueueId(), system.getQueueOffset(), system.getReceiptHandle());
    }

    void acknowledge(List<Task> tasks) {
        var request = AckMessageRequest.newBuilder().setGroup(group).setTopic(topic);
        for (var task : tasks) {
            request.addEntries(AckMessageEntry.newBuilder().setMessageId(task.message.id()).setReceiptHandle(task.receiptHandle));
        }
        call(MessagingServiceGrpc.getAckMessageMethod(), new Metadata(), request.build(), AckMessageResponse::getStatus);
    }

    /** Makes the message invisible for this time from now. Returns the wait for the response, which replaces the receipt handle. */
    Runnable hide(Task task, Duration duration, boolean suspend) {
        return hide(task, duration, suspend, new Metadata());
    }

    /** Hides a message whose handler has thrown, and sends its error along. */
    Runnable report(Task task, FailureReport report) {
        var headers = new Metadata();
        headers.put(Metadata.Key.of("x-checkback-error-bin", Metadata.BINARY_BYTE_MARSHALLER), describe(task.failure));
        if (report.outcome() != null) {
            headers.put(key("x-checkback-outcome"), report.outcome());
        }
        return hide(task, report.invisibleTime(), report.suspend(), headers);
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

    private Runnable hide(Task task, Duration duration, boolean suspend, Metadata headers) {
        var request = ChangeInvisibleDurationRequest.newBuilder()
                .setGroup(group)
                .setTopic(topic)
                .setMessageId(task.message.id())
                .setReceiptHandle(task.receiptHandle)
                .setInvisibleDuration(toProto(duration))
                .setSuspend(suspend)
                .build();
        var current = channel();
        var call = start(current, MessagingServiceGrpc.getChangeInvisibleDurationMethod(), headers, request, properties.requestTimeout());
        return () -> {
            List<ChangeInvisibleDurationResponse> responses = await(current, call, ChangeInvisibleDurationResponse::getStatus);
            if (responses.get(0).getStatus().getCode() == Code.OK) {
                task.receiptHandle = responses.get(0).getReceiptHandle();
            }
        };
    }

    void leave() {
        var request = NotifyClientTerminationRequest.newBuilder().setGroup(group).build();
        call(MessagingServiceGrpc.getNotifyClientTerminationMethod(), new Metadata(), request, NotifyClientTerminationResponse::getStatus);
    }

    /** Cancels a download that has outlasted the consumer. The broker takes the messages of a broken stream back. */
    synchronized void close() {
        isClosed = true;
        if (channel != null) {
            channel.shutdownNow();
        }
    }

    private <Q, R> void call(MethodDescriptor<Q, R> method, Metadata headers, Q request, Function<R, Status> statusOf) {
        var current = channel();
        await(current, start(current, method, headers, request, properties.requestTimeout()), statusOf);
    }

    private <Q, R> BrokerCall<R> start(ManagedChannel current, MethodDescriptor<Q, R> method, Metadata headers, Q request, Duration limit) {
        var deadline = CallOptions.DEFAULT.withDeadlineAfter(limit.toMillis(), TimeUnit.MILLISECONDS);
        return BrokerCall.start(current.newCall(method, deadline), sign(headers), request);
    }

    /** Returns the responses. Fails unless Checkback's broker has accepted the request. */
    private <R> List<R> await(ManagedChannel current, BrokerCall<R> call, Function<R, Status> statusOf) {
        List<R> responses;
        try {
            responses = call.awaitResponses();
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
        var status = responses.stream().map(statusOf).filter(it -> it.getCodeValue() != 0).findFirst().orElse(Status.getDefaultInstance());
        var rejection = status.getMessage() + " (status " + status.getCodeValue() + ")";
        if (status.getCodeValue() >= Code.INTERNAL_ERROR_VALUE) {
            // This broker may be cut off from its master.
            discard(current);
            throw new UnreachableException(rejection, null);
        }
        if (status.getCode() != Code.OK && status.getCode() != Code.MESSAGE_NOT_FOUND) {
            throw new StatusException(rejection, status.getCodeValue());
        }
        if (!call.hasHeader(key("x-checkback-broker"))) {
            throw new CheckbackException("the server is not a Checkback broker: Apache RocketMQ's proxy is not supported");
        }
        return responses;
    }

    private synchronized ManagedChannel channel() {
        Assert.state(!isClosed, "the consumer is closed");
        if (channel == null) {
            var address = addresses.get(nextAddress);
            nextAddress = (nextAddress + 1) % addresses.size();
            channel = Grpc.newChannelBuilder("dns:///" + address.getAuthority(), credentials)
                    .maxInboundMessageSize(MAX_RESPONSE_BYTES)
                    .keepAliveTime(PING_INTERVAL_SECONDS, TimeUnit.SECONDS)
                    .keepAliveTimeout(PING_TIMEOUT_SECONDS, TimeUnit.SECONDS)
                    // No BrokerCall blocks, so the network thread may run its callbacks.
                    .directExecutor()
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
