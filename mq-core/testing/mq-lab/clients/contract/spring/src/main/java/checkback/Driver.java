package checkback;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.ObjectMapper;
import io.checkback.spring.Checkback;
import io.checkback.spring.CheckbackProperties;
import io.checkback.spring.Inbox;
import io.checkback.spring.RocketMqClients;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.exception.MQClientException;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;

/** Reads the harness's commands from stdin, runs each in a thread, and prints its outcome. The profile is the variant. */
@SpringBootApplication(proxyBeanMethods = false)
public class Driver {
    private static volatile DefaultMQPushConsumer consumer;

    public static void main(String[] arguments) throws Exception {
        var context = SpringApplication.run(Driver.class, arguments);
        System.out.println("ready");
        var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            var words = line.split(" ", 2);
            if (words[0].equals("resume")) {
                Run.resumed(words[1]).release();
            } else {
                new Thread(() -> execute(context, new Run(words[0], words[1]))).start();
            }
        }
        System.exit(0);
    }

    @Bean
    Checkback checkback(CheckbackProperties properties, PlatformTransactionManager transactions, ObjectMapper json,
            Environment environment) {
        var producer = environment.matchesProfiles("control") ? new ControlProducer() : new StoppingProducer();
        producer.setProducerGroup(properties.group() + "-sender");
        producer.setNamesrvAddr(properties.nameServer());
        // The first send also loads classes, and tests share the machine.
        producer.setSendMsgTimeout(10_000);
        producer.setMqClientApiTimeout(10_000);
        return new Checkback(properties.group(), transactions, producer, json);
    }

    private static void execute(ApplicationContext context, Run run) {
        Run.CURRENT.set(run);
        try {
            if (run.name().equals("consume")) {
                consume(context, run.key());
            } else if (run.name().equals("close-consumer")) {
                consumer.shutdown();
            } else {
                context.getBean(Cases.class).run(run.name(), run.key());
            }
            System.out.println(run.key() + " done");
        } catch (MQClientException | RuntimeException failure) {
            System.out.println(run.key() + " error " + failure.toString().replaceAll("\\s+", " "));
        }
    }

    private static void consume(ApplicationContext context, String group) throws MQClientException {
        var inbox = context.getBean(Inbox.class);
        var jdbc = context.getBean(JdbcTemplate.class);
        consumer = context.getBean(RocketMqClients.class).consumer(group, message -> {
            var body = new String(message.getBody(), UTF_8);
            boolean isNew = inbox.handle(group, message, () -> jdbc.update("INSERT INTO effects VALUES (?)", body));
            System.out.println(body + (isNew ? " handled" : " duplicate"));
        });
        // This client ignores the group's limit. Without retries, a used attempt shows as a dead letter.
        consumer.setMaxReconsumeTimes(0);
        consumer.subscribe(context.getEnvironment().getRequiredProperty("driver.topic"), "*");
        consumer.start();
    }
}
