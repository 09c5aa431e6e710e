package checkback;

import java.util.Map;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;

/**
 * A push consumer that runs until it is killed: {@code java -cp grpc-java.jar checkback.PushReader ENDPOINT TOPIC GROUP}.
 * It prints {@code read BODY RETRIES} for each message.
 */
final class PushReader {
    private PushReader() {
    }

    public static void main(String[] args) throws Exception {
        var configuration = new Fixture(args[0], args[1]).configuration.build();
        var builder = Fixture.PROVIDER.newPushConsumerBuilder().setClientConfiguration(configuration);
        builder.setConsumerGroup(args[2]).setSubscriptionExpressions(Map.of(args[1], new FilterExpression("*")));
        builder.setMessageListener(message -> {
            System.out.println("read " + Fixture.body(message) + " " + (message.getDeliveryAttempt() - 1));
            return ConsumeResult.SUCCESS;
        });
        Checks.retry(builder::build);
        System.out.println("ready");
        Thread.currentThread().join();
    }
}
