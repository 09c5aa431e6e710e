package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import io.checkback.spring.Buffer.Commit;
import io.checkback.spring.InboxDatabase.CommitResult;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** The buffer's rules, with two workers and a clock that stands still. The message a1 has the order key a, and 1 has none. */
class BufferTest {
    private static final int WORKERS = 2;

    private long nowNanos;
    private final Buffer buffer = new Buffer(WORKERS, 1, () -> nowNanos);

    @Test
    void newConsumerReceivesWhatItsWorkersCanTake() {
        assertEquals(WORKERS * 8, new Buffer(WORKERS, 8, () -> 0).room());
    }

    @Test
    void busyWorkersLeaveNoRoom() {
        add("1", "2");
        buffer.poll();
        buffer.poll();
        assertEquals(0, buffer.room());
    }

    @Test
    void quickTransactionsMakeRoom() {
        handle(10, Duration.ZERO);
        assertEquals(WORKERS + 10, buffer.room());
    }

    @Test
    void slowTransactionsMakeNoRoom() {
        handle(10, Duration.ofNanos(Buffer.PREFETCH_TIME_NANOS));
        assertEquals(WORKERS, buffer.room());
    }

    @Test
    void roomFadesWhileNothingIsHandled() {
        handle(10, Duration.ZERO);
        nowNanos += 3 * Buffer.PREFETCH_TIME_NANOS;
        assertEquals(WORKERS, buffer.room());
    }

    @Test
    void prefetchHasALimit() {
        handle(2 * Buffer.MAX_PREFETCH, Duration.ZERO);
        assertEquals(WORKERS + Buffer.MAX_PREFETCH, buffer.room());
    }

    @Test
    void receiverWaitsUntilTheRoomIsAsLargeAsTheQueue() {
        handle(4, Duration.ZERO);
        add("1", "2", "3");
        assertEquals(3, buffer.room());
        add("4");
        assertEquals(0, buffer.room());
    }

    @Test
    void unreportedMessagesStopTheReceives() {
        var tasks = add(IntStream.range(0, WORKERS + Buffer.MAX_HELD).mapToObj(number -> "a" + number).toArray(String[]::new));
        buffer.poll();
        assertEquals(0, buffer.room());
        buffer.forget(tasks.subList(0, 1));
        assertEquals(1, buffer.room());
    }

    @Test
    void restOfARunGoesToNoOtherWorker() {
        add("a1", "a2", "b1");
        assertEquals(List.of("a1"), nextBatch());
        assertEquals(List.of("b1"), nextBatch());
        assertNull(buffer.poll());
    }

    @Test
    void resumedRunsComeFirstInTheirOrder() {
        buffer.add(Run.divide(receive(2, "1", "2", "3"), false));
        buffer.resume(buffer.poll().batch().runs());
        assertEquals(List.of("1", "2"), nextBatch());
    }

    @Test
    void batchHasOneShardAndSkipsNoMessageOfAKey() {
        var tasks = receive(8, "a1", "a2", "a3", "1", "2");
        var other = new InboxDatabase(null, Runnable::run);
        tasks.get(1).database = other;
        tasks.get(3).database = other;
        buffer.add(Run.divide(tasks, false));
        assertEquals(List.of("a1", "2"), nextBatch());
    }

    @Test
    void loneCommitIsConfirmedAtOnce() {
        add("1");
        commit();
        assertEquals(1, buffer.poll().commits().size());
    }

    @Test
    void onlyAKeyEndsTheIntervalOfAnIdleConsumer() {
        beginConfirmInterval();
        add("1");
        commit();
        assertNull(buffer.poll());
        add("a1");
        commit();
        assertEquals(2, buffer.poll().commits().size());
    }

    @Test
    void busyKeyWaitsForOnlyAFewCommitsOfABacklog() {
        beginConfirmInterval();
        add("a1", "a2");
        for (int count = 0; count < Buffer.BUSY_RUN_COMMITS; count++) {
            add("1");
            commit();
        }
        assertEquals(Buffer.BUSY_RUN_COMMITS, buffer.poll().commits().size());
    }

    @Test
    void commitsOfABacklogShareAConfirmationAfterTheInterval() {
        beginConfirmInterval();
        add("1", "2", "3");
        commit();
        commit();
        nowNanos += Buffer.CONFIRM_INTERVAL_NANOS;
        assertEquals(2, buffer.poll().commits().size());
    }

    @Test
    void commitWaitsForThatOfABusyWorker() {
        beginConfirmInterval();
        add("1", "a1");
        buffer.poll();
        commit();
        assertNull(buffer.poll());
    }

    @Test
    void commitDoesNotWaitIfAnIdleWorkerCouldContinueItsKey() {
        beginConfirmInterval();
        add("1", "a1", "a2");
        buffer.poll();
        commit();
        assertEquals(1, buffer.poll().commits().size());
    }

    @Test
    void runThatWaitsTooLongIsWithdrawnWhole() {
        var old = add("a1", "a2");
        nowNanos += Buffer.MAX_QUEUE_TIME_NANOS + 1;
        add("1");
        assertEquals(old, buffer.withdraw());
    }

    @Test
    void closedBufferConfirmsItsCommitsAndBeginsNoBatch() {
        beginConfirmInterval();
        var tasks = add("1", "2");
        commit();
        buffer.close();
        assertEquals(1, buffer.take().commits().size());
        assertNull(buffer.take());
        assertEquals(tasks.subList(1, 2), buffer.withdraw());
    }

    static List<Task> receive(int batchSize, String... ids) {
        return Stream.of(ids).map(id -> {
            var orderKey = id.length() == 1 ? null : id.substring(0, 1);
            var task = new Task(new ReceivedMessage(id, "PAID", new byte[0], null, List.of(), Map.of(), 0, 1, orderKey), 0, 0, "");
            task.maxBatchSize = batchSize;
            return task;
        }).toList();
    }

    private List<Task> add(String... ids) {
        var tasks = receive(1, ids);
        buffer.add(Run.divide(tasks, false));
        return tasks;
    }

    private List<String> nextBatch() {
        return buffer.poll().batch().tasks().stream().map(it -> it.message.id()).toList();
    }

    private void handle(int messages, Duration duration) {
        for (int number = 0; number < messages; number++) {
            add("0");
            buffer.poll();
            buffer.release(1, duration);
        }
    }

    private void commit() {
        buffer.addCommit(new Commit(buffer.poll().batch(), new CommitResult(true, null)));
        buffer.release(1, Duration.ZERO);
    }

    private void beginConfirmInterval() {
        add("0");
        commit();
        buffer.poll();
        buffer.release(0, Duration.ZERO);
    }
}
