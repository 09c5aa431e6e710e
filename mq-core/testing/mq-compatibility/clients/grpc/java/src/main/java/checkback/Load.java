package checkback;

import static checkback.Checks.retry;
import static checkback.Fixture.body;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.producer.Producer;

/**
 * The load of the Helm chart's test. {@code send ENDPOINT TOPIC} sends until it is killed, and prints each acknowledged body.
 * {@code verify ENDPOINT TOPIC GROUP FILE} fails unless the group receives every body in that file.
 */
final class Load {
    private static final int PAUSE_MILLIS = 20;
    private static final int BATCH_SIZE = 32;
    /** The messages of a lost response come again after this time, which is shorter than {@link #PROGRESS_TIMEOUT}. */
    private static final Duration INVISIBLE_TIME = Duration.ofSeconds(90);
    private static final Duration PROGRESS_TIMEOUT = Duration.ofSeconds(120);

    private Load() {
    }

    public static void main(String[] args) {
        // The client's threads would keep the process alive.
        try {
            var fixture = new Fixture(args[1], args[2]);
            if (args[0].equals("send")) {
                send(fixture);
            } else {
                verify(fixture, args[3], new TreeSet<>(Files.readAllLines(Path.of(args[4]))));
            }
            System.exit(0);
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
            System.exit(1);
        }
    }

    private static void send(Fixture fixture) throws Exception {
        Producer producer = retry(() -> fixture.producer());
        String run = UUID.randomUUID().toString();
        for (long sequence = 0; ; sequence++) {
            Thread.sleep(PAUSE_MILLIS);
            String body = run + "-" + sequence;
            try {
                producer.send(fixture.message(body).build());
                System.out.println(body);
            } catch (Exception failure) {
                System.err.println("failed " + Instant.now() + " " + Checks.describe(failure));
            }
        }
    }

    private static void verify(Fixture fixture, String group, Set<String> missing) throws Exception {
        var builder = Fixture.PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(fixture.configuration.build());
        builder.setConsumerGroup(group).setSubscriptionExpressions(Map.of(fixture.name, FilterExpression.SUB_ALL));
        SimpleConsumer consumer = retry(builder.setAwaitDuration(Duration.ofSeconds(1))::build);
        Instant deadline = Instant.now().plus(PROGRESS_TIMEOUT);
        while (!missing.isEmpty() && Instant.now().isBefore(deadline)) {
            for (var message : retry(() -> consumer.receive(BATCH_SIZE, INVISIBLE_TIME))) {
                if (missing.remove(body(message))) {
                    deadline = Instant.now().plus(PROGRESS_TIMEOUT);
                }
            }
        }
        Checks.check(missing.isEmpty(), missing.size() + " acknowledged messages are lost: " + missing.stream().limit(10).toList());
    }
}
