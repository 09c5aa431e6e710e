import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

public class Quickstart {
    public static void main(String[] arguments) throws Exception {
        var provider = ClientServiceProvider.loadService();
        var configuration = ClientConfiguration.newBuilder().setEndpoints(arguments[0]).build();

        try (var producer = provider.newProducerBuilder()
                .setClientConfiguration(configuration)
                .setTopics("orders")
                // Look the order up in your database here, and return COMMIT or ROLLBACK once you know.
                .setTransactionChecker(message -> TransactionResolution.UNKNOWN)
                .build()) {
            var order = provider.newMessageBuilder().setTopic("orders").setKeys("order-42")
                .setBody("order 42".getBytes(UTF_8)).build();
            var transaction = producer.beginTransaction();
            producer.send(order, transaction);
            // Commit your database transaction here.
            transaction.commit();
        }

        try (var consumer = provider.newSimpleConsumerBuilder()
                .setClientConfiguration(configuration)
                .setConsumerGroup("shipping")
                .setSubscriptionExpressions(Map.of("orders", FilterExpression.SUB_ALL))
                .setAwaitDuration(Duration.ofSeconds(20))
                .build()) {
            for (var message : consumer.receive(16, Duration.ofSeconds(30))) {
                System.out.println("received " + UTF_8.decode(message.getBody()));
                consumer.ack(message);
            }
        }
    }
}
