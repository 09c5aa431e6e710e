package checkback;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.checkback.spring.DeliveryObserver;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.List;
import java.util.Locale;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;

/** Reads the harness's commands from stdin, runs each in a thread, and prints its outcome. The profile is the variant. */
@SpringBootApplication(proxyBeanMethods = false)
public class Driver {
    public static void main(String[] arguments) throws Exception {
        var commands = new Commands(SpringApplication.run(Driver.class, arguments));
        System.out.println("ready");
        var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            var words = List.of(line.split(" "));
            var run = new Run(words.get(0), words.get(1), words.subList(2, words.size()));
            switch (run.name()) {
                case "resume" -> Run.resumed(run.key()).release();
                case "allow" -> commands.allow(run.key());
                default -> new Thread(() -> execute(commands, run)).start();
            }
        }
        System.exit(0);
    }

    @Bean
    static DeliveryObserver printOutcomes() {
        return (group, message, outcome, duration) -> {
            if (outcome == DeliveryObserver.Outcome.HANDLED || outcome == DeliveryObserver.Outcome.DUPLICATE) {
                System.out.println(message.text() + " " + outcome.name().toLowerCase(Locale.ROOT));
            }
        };
    }

    private static void execute(Commands commands, Run run) {
        Run.CURRENT.set(run);
        try {
            System.out.println(run.key() + " " + commands.execute(run));
        } catch (Exception | AssertionError failure) {
            System.out.println(run.key() + " error " + failure.toString().replaceAll("\\s+", " "));
        }
    }
}
