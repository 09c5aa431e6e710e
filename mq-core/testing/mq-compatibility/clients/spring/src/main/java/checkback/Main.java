package checkback;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.springframework.boot.Banner;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;

/**
 * A service on Spring Boot against a name server: {@code java -jar spring-clients.jar HOST:PORT [scenario...]}.
 * Prints {@code PASS name} or {@code FAIL name: reason} for each; the exit status is 1 when one failed.
 *
 * <p>The broker must make topics by itself, keep the delay levels "1s 2s 3s ...", and check transactions after one second.
 *
 * <p>The service signs with MQ_ACCESS_KEY and MQ_SECRET_KEY if these are set. The system property {@code tls.enable} turns TLS on.
 */
@SpringBootApplication
public class Main {
    public static void main(String[] args) throws Exception {
        if (args.length == 0) {
            System.err.println("usage: java -jar spring-clients.jar NAME_SERVER [scenario...]");
            System.exit(2);
        }
        String run = Long.toString(System.currentTimeMillis(), 36);
        var service = new SpringApplicationBuilder(Main.class).web(WebApplicationType.NONE).bannerMode(Banner.Mode.OFF)
            .properties(Map.of(
                "rocketmq.name-server", args[0],
                "rocketmq.producer.group", "spring_producer_" + run,
                "rocketmq.producer.send-message-timeout", "20000",
                "rocketmq.producer.access-key", "${MQ_ACCESS_KEY:}",
                "rocketmq.producer.secret-key", "${MQ_SECRET_KEY:}",
                "rocketmq.producer.tls-enable", Listeners.TLS,
                "rocketmq.consumer.access-key", "${MQ_ACCESS_KEY:}",
                "rocketmq.consumer.secret-key", "${MQ_SECRET_KEY:}",
                "logging.level.root", "warn",
                "run", run));
        boolean green;
        try (var context = service.run()) {
            Map<String, Scenario> all = context.getBean(Scenarios.class).all();
            green = run(all, args.length == 1 ? List.copyOf(all.keySet()) : List.of(args).subList(1, args.length));
        }
        System.exit(green ? 0 : 1);
    }

    /** Runs in parallel, because the scenarios only share the service and mostly wait. */
    private static boolean run(Map<String, Scenario> all, List<String> chosen) throws Exception {
        var pool = Executors.newFixedThreadPool(chosen.size());
        Map<String, Future<Boolean>> outcomes = new LinkedHashMap<>();
        for (String name : chosen) {
            outcomes.put(name, pool.submit(() -> passes(name, all.get(name))));
        }
        boolean green = true;
        for (Future<Boolean> outcome : outcomes.values()) {
            green &= outcome.get();
        }
        return green;
    }

    private static boolean passes(String name, Scenario scenario) {
        long started = System.nanoTime();
        try {
            scenario.run();
            System.out.printf("PASS %s (%d ms)%n", name, (System.nanoTime() - started) / 1_000_000);
            return true;
        } catch (Throwable failure) {
            System.out.printf("FAIL %s: %s%n", name, failure);
            failure.printStackTrace();
            return false;
        }
    }

    /** A claim about the broker. Throws if it does not hold. */
    interface Scenario {
        void run() throws Exception;
    }
}
