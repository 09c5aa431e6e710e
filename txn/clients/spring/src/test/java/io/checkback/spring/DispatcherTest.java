package io.checkback.spring;

import static io.checkback.spring.DeliveryObserver.Outcome.FAILED;
import static io.checkback.spring.DeliveryObserver.Outcome.HANDLED;
import static io.checkback.spring.DeliveryObserver.Outcome.POSTPONED;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import io.checkback.spring.DeliveryObserver.Outcome;
import io.checkback.spring.Dispatcher.Delivery;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** Which messages of a receive run, for a handler without a transaction. The message a1 has the order key a, and 1 has none. */
class DispatcherTest {
    private final List<String> calls = new CopyOnWriteArrayList<>();
    private final Set<String> stoppedScopes = new HashSet<>();
    private Duration timeout = Duration.ofMinutes(1);

    @Test
    void failureHoldsBackOnlyItsKeyAndCausesNoSecondCall() {
        var outcomes = deliver(receive(false, "a1", "b1", "a2", "1", "b2"), 1, failing("a1", new IllegalStateException()));
        assertEquals(List.of(FAILED, HANDLED, POSTPONED, HANDLED, HANDLED), outcomes);
        assertEquals(List.of("a1", "b1", "1", "b2"), calls);
    }

    @Test
    void failureWithoutAKeyHoldsBackNothing() {
        assertEquals(List.of(FAILED, HANDLED), deliver(receive(false, "1", "2"), 1, failing("1", new IllegalStateException())));
    }

    @Test
    void failureInAnOrderedConsumerHoldsBackItsQueue() {
        assertEquals(List.of(FAILED, POSTPONED), deliver(receive(true, "a1", "b1"), 1, failing("a1", new IllegalStateException())));
    }

    @Test
    void batchIsSplitUntilOneMessageAsksForARetry() {
        var deliveries = receive(false, "a1", "a2", "a3", "b1");
        var outcomes = deliver(deliveries, 4, failing("a2", new RetryAfterException(Duration.ofSeconds(1))));
        assertEquals(List.of(HANDLED, POSTPONED, POSTPONED, HANDLED), outcomes);
        assertEquals(List.of("a1 a2 a3 b1", "a1 a2", "a1", "a2", "b1"), calls);
        assertNull(deliveries.get(2).failure);
    }

    @Test
    void withdrawalHoldsBackItsKeyForTheRestOfTheReceive() {
        var deliveries = receive(false, "a1", "b1");
        deliveries.get(0).withdraw();
        assertEquals(List.of(POSTPONED, HANDLED), deliver(deliveries, 1, id -> {}));
        assertEquals(List.of(POSTPONED), deliver(receive(false, "a2"), 1, id -> {}));
    }

    @Test
    void handlerThatHangsFails() {
        var end = new Semaphore(0);
        timeout = Duration.ofMillis(1);
        assertEquals(List.of(FAILED, POSTPONED), deliver(receive(false, "a1", "a2"), 1, id -> end.acquireUninterruptibly()));
        end.release();
    }

    private static Consumer<String> failing(String badId, RuntimeException failure) {
        return id -> {
            if (id.equals(badId)) {
                throw failure;
            }
        };
    }

    private static List<Delivery> receive(boolean isOrdered, String... ids) {
        return Stream.of(ids).map(id -> {
            var orderKey = id.length() == 1 ? null : id.substring(0, 1);
            return new Delivery(new ReceivedMessage(id, "PAID", new byte[0], null, List.of(), Map.of(), 0, 1, orderKey), 0, isOrdered);
        }).toList();
    }

    private List<Outcome> deliver(List<Delivery> deliveries, int batchSize, Consumer<String> onMessage) {
        Consumer<List<ReceivedMessage>> handler = messages -> {
            List<String> ids = messages.stream().map(ReceivedMessage::id).toList();
            calls.add(String.join(" ", ids));
            ids.forEach(onMessage);
        };
        var options = new ConsumerOptions("texts", "PAID", "*", false, 1, batchSize);
        new Dispatcher(options, null, timeout, handler, TracePropagation.NONE).deliver(deliveries, stoppedScopes, () -> false);
        return deliveries.stream().map(it -> it.outcome).toList();
    }
}
