package io.checkback.spring;

import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * One gRPC call with one or more responses. It wakes its caller once. gRPC's blocking stub would ask the network thread for
 * each message of a receive, and has only one deadline.
 */
final class BrokerCall<R> extends ClientCall.Listener<R> {
    private final ClientCall<?, R> call;
    private final List<R> responses = new ArrayList<>();
    private final CompletableFuture<Status> end = new CompletableFuture<>();
    private volatile Metadata headers = new Metadata();
    private volatile boolean hasResponded;

    private BrokerCall(ClientCall<?, R> call) {
        this.call = call;
    }

    static <Q, R> BrokerCall<R> start(ClientCall<Q, R> call, Metadata headers, Q request) {
        var started = new BrokerCall<R>(call);
        call.start(started, headers);
        call.request(Integer.MAX_VALUE);
        call.sendMessage(request);
        call.halfClose();
        return started;
    }

    /** Cancels the call unless it responds within this time. After a first response, only its deadline limits it. */
    void requireResponseWithin(Duration timeout) {
        try {
            end.get(timeout.toNanos(), TimeUnit.NANOSECONDS);
        } catch (TimeoutException | InterruptedException | ExecutionException stillOpen) {
            if (!hasResponded) {
                end.complete(Status.DEADLINE_EXCEEDED.withDescription("no response within " + timeout.toMillis() + " ms"));
                call.cancel("no response", null);
            }
        }
    }

    /** Waits for the end of the call. Throws a StatusRuntimeException if it fails. */
    List<R> awaitResponses() {
        var status = end.join();
        if (!status.isOk()) {
            throw status.asRuntimeException();
        }
        return responses;
    }

    boolean hasHeader(Metadata.Key<String> key) {
        return headers.containsKey(key);
    }

    @Override
    public void onHeaders(Metadata received) {
        headers = received;
    }

    @Override
    public void onMessage(R response) {
        responses.add(response);
        hasResponded = true;
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
        end.complete(status);
    }
}
