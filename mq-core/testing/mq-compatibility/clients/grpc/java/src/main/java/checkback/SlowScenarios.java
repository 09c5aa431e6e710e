package checkback;

import static checkback.Checks.check;
import static checkback.Checks.equal;
import static checkback.Checks.until;
import static checkback.Fixture.body;

import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Scenarios that take minutes, because they outlast an invisible time, a session or a long poll. */
final class SlowScenarios {
    private static final Duration HANDLER_TIME = Duration.ofMinutes(3);
    private static final String HOLDS_MESSAGE = "holds the message";

    private SlowScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("consume-slow-handler", SlowScenarios::slowHandler);
        all.put("consume-killed", SlowScenarios::killed);
        all.put("consume-retry-17-times", SlowScenarios::defaultAttempts);
        all.put("consume-empty", SlowScenarios::emptyReceive);
    }

    /** Client 5.0.3 names no wait. Its deadline is after 22 s here, and the response is due after 12 s. */
    private static void emptyReceive(Fixture fixture) throws Exception {
        fixture.createTopic(1, "NORMAL");
        fixture.configuration.setRequestTimeout(Duration.ofSeconds(20));
        var receive = fixture.simpleConsumer().receiveAsync(1, Duration.ofSeconds(30));
        check(receive.get(19, TimeUnit.SECONDS).isEmpty(), "an empty topic has a message");
    }

    /** The process that {@code consume-killed} kills. Its arguments are the endpoint and the scenario's name. */
    public static void main(String[] args) throws Exception {
        new Fixture(args[0], args[1]).pushConsumer(message -> {
            System.out.println(HOLDS_MESSAGE);
            return workFor(HANDLER_TIME);
        });
        // It does not outlive its parent.
        System.in.readAllBytes();
        System.exit(1);
    }

    private static ConsumeResult workFor(Duration time) {
        try {
            Thread.sleep(time.toMillis());
            return ConsumeResult.SUCCESS;
        } catch (InterruptedException closed) {
            return ConsumeResult.FAILURE;
        }
    }

    /** The broker renews the invisible time while the handler works, and the ack with the first handle still counts. */
    private static void slowHandler(Fixture fixture) throws Exception {
        fixture.createGroup("consume-timeout=1");
        var deliveries = new Deliveries();
        fixture.pushConsumer(message -> {
            ConsumeResult result = deliveries.consume(message);
            return body(message).equals("slow") ? workFor(HANDLER_TIME) : result;
        });
        Producer producer = fixture.producer();
        fixture.sendAll(producer, List.of("slow"));
        deliveries.await(1);
        Thread.sleep(HANDLER_TIME.plusSeconds(75).toMillis());
        fixture.sendAll(producer, List.of("later"));
        equal(deliveries.await(2), List.of("slow", "later"));
    }

    /** The message comes again when the session ends, long before the 15 minutes of its invisible time. */
    private static void killed(Fixture fixture) throws Exception {
        fixture.sendAll(fixture.producer(), List.of("job"));
        List<String> command = new ArrayList<>(List.of("java"));
        command.addAll(ManagementFactory.getRuntimeMXBean().getInputArguments());
        command.addAll(List.of("-cp", System.getProperty("java.class.path"), SlowScenarios.class.getName()));
        command.addAll(List.of(fixture.endpoint(), fixture.name));
        Process consumer = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        try {
            var holds = new FutureTask<Boolean>(() -> consumer.inputReader().lines().anyMatch(HOLDS_MESSAGE::equals));
            new Thread(holds).start();
            until("the other process has the message", holds::isDone);
            check(holds.get(), "the other process has ended");
        } finally {
            consumer.destroyForcibly();
        }
        equal(fixture.consume().await(1), List.of("job"));
    }

    private static void defaultAttempts(Fixture fixture) throws Exception {
        fixture.createGroup("backoff=1000");
        Deliveries deliveries = fixture.consume();
        fixture.sendAll(fixture.producer(), List.of(Deliveries.POISON));
        equal(fixture.readDeadLetter(), Deliveries.POISON);
        equal(deliveries.attempts(), IntStream.rangeClosed(1, 17).boxed().toList());
    }
}
