package orders;

import com.zaxxer.hikari.HikariDataSource;
import io.checkback.spring.Checkback;
import io.checkback.spring.PublishOptions;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.Collections;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;

/** The Spring service of {@code make bench ARGS=orders}. src/orders/contender.rs describes its flags and commands. */
@SpringBootApplication(proxyBeanMethods = false)
public final class Orders {
    static final String TOPIC = "ORDER_PAID";
    /** These are for the starter's own statements. */
    private static final int SPARE_CONNECTIONS = 4;

    public static void main(String[] arguments) {
        // Only the responses to commands may reach the benchmark.
        var output = System.out;
        System.setOut(System.err);
        try {
            serve(new SpringApplicationBuilder(Orders.class).properties("spring.config.name=orders").run(arguments), output);
            System.exit(0);
        } catch (Exception error) {
            // The listener's threads would keep the JVM alive.
            error.printStackTrace();
            System.exit(1);
        }
    }

    @Bean
    HikariDataSource dataSource(Environment flags) {
        var url = URI.create(flags.getRequiredProperty("database"));
        String[] credentials = url.getUserInfo().split(":");
        var pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath());
        pool.setUsername(credentials[0]);
        pool.setPassword(credentials[1]);
        pool.setMaximumPoolSize(number(flags, "writers") + number(flags, "workers") + SPARE_CONNECTIONS);
        return pool;
    }

    private static void serve(ConfigurableApplicationContext context, PrintStream output) throws Exception {
        // The listener has started with the context.
        context.stop();
        output.println("ready");
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            switch (words[0]) {
                case "pay" -> payAll(context, Long.parseLong(words[1]), Long.parseLong(words[2]));
                case "start" -> context.start();
                case "stop" -> context.stop();
                default -> throw new IllegalArgumentException("unknown command: " + line);
            }
            output.println("done");
        }
    }

    private static void payAll(ConfigurableApplicationContext context, long count, long rate) throws Exception {
        var transactions = context.getBean(TransactionTemplate.class);
        var jdbc = context.getBean(JdbcTemplate.class);
        var checkback = context.getBean(Checkback.class);
        int writers = number(context.getEnvironment(), "writers");
        int keys = number(context.getEnvironment(), "keys");
        String text = randomText(number(context.getEnvironment(), "body-bytes"));
        var next = new AtomicLong();
        long began = System.nanoTime();
        Callable<Void> writer = () -> {
            while (true) {
                long order = next.getAndIncrement();
                if (order >= count) {
                    return null;
                }
                if (rate > 0) {
                    LockSupport.parkNanos(began + order * 1_000_000_000L / rate - System.nanoTime());
                }
                var unordered = PublishOptions.key(Long.toString(order));
                var options = keys > 0 ? unordered.withOrderKey(Long.toString(order % keys)) : unordered;
                transactions.executeWithoutResult(status -> {
                    jdbc.update("INSERT INTO payments (id, cents) VALUES (?, 100)", order);
                    checkback.publish(TOPIC, order + " " + text, options);
                });
            }
        };
        var threads = Executors.newFixedThreadPool(writers);
        for (var result : threads.invokeAll(Collections.nCopies(writers, writer))) {
            result.get();
        }
        threads.shutdown();
    }

    private static String randomText(int length) {
        var bytes = new byte[length];
        new Random().nextBytes(bytes);
        return Base64.getEncoder().encodeToString(bytes).substring(0, length);
    }

    private static int number(Environment flags, String name) {
        return Integer.parseInt(flags.getRequiredProperty(name));
    }
}
