package checkback;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/**
 * Calls the service as the lines of standard input say. It first prints {@code ready TIME}. Times are Unix microseconds.
 *
 * <ul>
 *   <li>{@code load FIRST_ID RATE WARMUP_SECONDS SECONDS} prints {@code begin TIME} and {@code end TIME}, then {@code ID
 *       COMMIT_TIME TRANSACTION_MICROS COMMIT_MICROS} for each commit, and {@code done}. A rate of 0 is full load.
 * </ul>
 */
@SpringBootApplication(proxyBeanMethods = false)
public final class OrderLoad {
    private static final PrintStream OUT = System.out;

    public static void main(String[] arguments) {
        // Only the lines above may reach the benchmark.
        System.setOut(System.err);
        try {
            var context = SpringApplication.run(OrderLoad.class, arguments);
            int workers = context.getEnvironment().getRequiredProperty("bench.workers", Integer.class);
            serve(context.getBean(OrderService.class), workers);
            System.exit(0);
        } catch (Exception error) {
            // The client's threads would keep the JVM alive.
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static void serve(OrderService service, int workers) throws Exception {
        var threads = Executors.newFixedThreadPool(workers);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        OUT.println("ready " + Order.unixMicros());
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            long id = Long.parseLong(words[1]);
            switch (words[0]) {
                case "load" -> {
                    var schedule = new Schedule(id, Long.parseLong(words[2]), nanos(words[3]), nanos(words[4]));
                    load(service, threads, workers, schedule);
                }
                default -> throw new IllegalArgumentException("unknown command: " + line);
            }
        }
    }

    private static void load(OrderService service, ExecutorService threads, int workers, Schedule schedule) throws Exception {
        List<Future<List<long[]>>> running = new ArrayList<>();
        for (int worker = 0; worker < workers; worker++) {
            running.add(threads.submit(() -> work(service, schedule)));
        }
        sleepUntil(schedule.beginNanos);
        OUT.println("begin " + Order.unixMicros());
        sleepUntil(schedule.endNanos);
        OUT.println("end " + Order.unixMicros());
        var lines = new StringBuilder();
        for (var worker : running) {
            for (long[] commit : worker.get()) {
                lines.append(commit[0]).append(' ').append(commit[1]).append(' ').append(commit[2]);
                lines.append(' ').append(commit[3]).append('\n');
            }
        }
        OUT.println(lines.append("done"));
    }

    private static List<long[]> work(OrderService service, Schedule schedule) {
        List<long[]> commits = new ArrayList<>();
        for (long id = schedule.awaitOrder(); id >= 0; id = schedule.awaitOrder()) {
            var order = new Order(id);
            long began = System.nanoTime();
            try {
                service.pay(order);
                commits.add(new long[] {id, order.commitUnixMicros(), (System.nanoTime() - began) / 1000, order.commitMicros()});
            } catch (Exception error) {
                // A busy broker may reject a send. The benchmark notices if the order has a row all the same.
                System.err.println("order " + id + ": " + error);
            }
        }
        return commits;
    }

    private static long nanos(String seconds) {
        return (long) (Double.parseDouble(seconds) * 1e9);
    }

    private static void sleepUntil(long nanos) {
        for (long left = nanos - System.nanoTime(); left > 0; left = nanos - System.nanoTime()) {
            LockSupport.parkNanos(left);
        }
    }

    /** Hands out the order ids of one run to the workers. */
    private static final class Schedule {
        final long beginNanos;
        final long endNanos;
        private final long startNanos = System.nanoTime();
        private final AtomicLong next = new AtomicLong();
        private final long firstId;
        private final long rate;

        Schedule(long firstId, long rate, long warmupNanos, long measuredNanos) {
            this.firstId = firstId;
            this.rate = rate;
            beginNanos = startNanos + warmupNanos;
            endNanos = beginNanos + measuredNanos;
        }

        /** Returns the next id once it is due, and -1 when the time is over. */
        long awaitOrder() {
            long number = next.getAndIncrement();
            if (rate > 0) {
                sleepUntil(Math.min(startNanos + number * 1_000_000_000L / rate, endNanos));
            }
            return System.nanoTime() < endNanos ? firstId + number : -1;
        }
    }
}
