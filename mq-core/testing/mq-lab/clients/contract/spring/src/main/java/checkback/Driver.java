package checkback;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.checkback.spring.CheckbackProperties;
import io.checkback.spring.RocketMqClients;
import io.checkback.spring.TracePropagation;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.List;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.util.StringUtils;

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

    /** With TLS or a user, the starter's own producer is under test. It cannot stop around its send. */
    @Bean
    RocketMqClients clients(CheckbackProperties properties, TracePropagation tracing, Environment environment) {
        if (StringUtils.hasText(properties.tlsCaFile()) || StringUtils.hasText(properties.accessKey())) {
            return new RocketMqClients(properties, tracing);
        }
        var nameServer = properties.nameServer();
        int timeoutMs = Math.toIntExact(properties.sendTimeout().toMillis());
        return new RocketMqClients(properties, tracing) {
            @Override
            public DefaultMQProducer producer() {
                var producer = environment.matchesProfiles("control") ? new ControlProducer() : new StoppingProducer();
                producer.setProducerGroup("driver-sender");
                producer.setNamesrvAddr(nameServer);
                producer.setSendMsgTimeout(timeoutMs);
                producer.setMqClientApiTimeout(timeoutMs);
                return producer;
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
