package io.checkback.spring;

import static io.checkback.spring.BufferTest.receive;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;

/** Which messages one worker runs, for a handler without a transaction. The message a1 has the order key a, and 1 has none. */
class DispatcherTest {
    private static final Duration TEST_TIMEOUT = Duration.ofMinutes(1);

    private final List<String> calls = new CopyOnWriteArrayList<>();
    private Duration timeout = TEST_TIMEOUT;
    private boolean isOrdered;

    @Test
    void failureHoldsBackOnlyItsKeyAndCausesNoSecondCall() {
        var outcomes = deliver(receive(1, "a1", "b1", "a2", "1", "b2"), failing("a1", new IllegalStateException()));
        assertEquals(List.of("FAILED", "HANDLED", "unstarted", "HANDLED", "HANDLED"), outcomes);
        assertEquals(List.of("a1", "b1", "b2", "1"), calls);
    }

    @Test
    void failureWithoutAKeyHoldsBackNothing() {
        assertEquals(List.of("FAILED", "HANDLED"), deliver(receive(1, "1", "2"), failing("1", new IllegalStateException())));
    }

    @Test
    void failureInAnOrderedConsumerHoldsBackItsQueue() {
        isOrdered = true;
        assertEquals(List.of("FAILED", "unstarted"), deliver(receive(1, "a1", "b1"), failing("a1", new IllegalStateException())));
    }

    @Test
    void batchIsSplitUntilOneMessageAsksForARetry() {
        var outcomes = deliver(receive(4, "a1", "a2", "a3", "b1"), failing("a2", new RetryAfterException(Duration.ofSeconds(1))));
        assertEquals(List.of("HANDLED", "POSTPONED", "unstarted", "HANDLED"), outcomes);
        assertEquals(List.of("a1 a2 a3 b1", "a1 a2", "a1", "a2", "b1"), calls);
    }

    @Test
    void messageWithADefectFailsWithoutACall() {
        var tasks = receive(1, "1");
        tasks.get(0).defect = new CheckbackException("another tag");
        assertEquals(List.of("FAILED"), deliver(tasks, id -> {}));
        assertEquals(List.of(), calls);
    }

    @Test
    void errorOfAHandlerDoesNotEndItsWorker() {
        assertEquals(List.of("FAILED", "HANDLED"), deliver(receive(1, "1", "2"), id -> assertEquals("2", id)));
    }

    @Test
    void interruptDoesNotReachTheNextMessage() {
        assertEquals(List.of("HANDLED", "HANDLED"), deliver(receive(1, "1", "2"), id -> {
            assertFalse(Thread.currentThread().isInterrupted());
            Thread.currentThread().interrupt();
        }));
    }

    @Test
    void handlerThatHangsFailsAndItsWorkerIsReplaced() {
        var end = new Semaphore(0);
        timeout = Duration.ofMillis(1);
        var outcomes = deliver(receive(1, "a1", "a2", "b1"), id -> end.acquireUninterruptibly());
        end.release(2);
        assertEquals(List.of("FAILED", "unstarted", "FAILED"), outcomes);
    }

    private static Consumer<String> failing(String badId, RuntimeException failure) {
        return id -> {
            if (id.equals(badId)) {
                throw failure;
            }
        };
    }

    /** Returns the outcomes once all tasks are reported. */
    private List<String> deliver(List<Task> tasks, Consumer<String> onMessage) {
        Consumer<List<ReceivedMessage>> function = messages -> {
            List<String> ids = messages.stream().map(ReceivedMessage::id).toList();
            calls.add(String.join(" ", ids));
            ids.forEach(onMessage);
        };
        var options = new ConsumerOptions("texts", "PAID", "*", isOrdered, 1, tasks.get(0).maxBatchSize);
        var buffer = new Buffer(1, options.batchSize(), System::nanoTime);
        buffer.add(Run.divide(tasks, isOrdered));
        var reports = new CountDownLatch(tasks.size());
        var handler = new Handler(null, timeout, function, TracePropagation.NONE);
        var workers = new Dispatcher(options, handler, buffer, ended -> ended.forEach(it -> reports.countDown()), () -> {}).start();
        assertTrue(Background.endsWithin(reports, TEST_TIMEOUT), "each task is reported");
        buffer.close();
        assertTrue(Background.endsWithin(workers, TEST_TIMEOUT), "the worker ends");
        return tasks.stream().map(it -> Objects.toString(it.outcome, "unstarted")).toList();
    }
}
