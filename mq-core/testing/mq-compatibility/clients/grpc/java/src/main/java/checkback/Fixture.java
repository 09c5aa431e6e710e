package checkback;

import static checkback.Checks.equal;
import static checkback.Checks.until;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.MessageListener;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.TransactionChecker;

/** The clients of a scenario, which are closed at its end. Its topic and its group have its name. */
final class Fixture implements AutoCloseable {
    static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
    /** The only setting that is not the default: on a busy machine, 3 s may be too short for a call. */
    static final int REQUEST_SECONDS = 30;
    /** No scenario holds a message for so long by accident. */
    static final Duration LONG_INVISIBLE_TIME = Duration.ofMinutes(5);
    /** Null without a user. The client takes no CA: it uses TLS by default, and trusts every certificate. */
    static final String ACCESS_KEY = System.getenv("MQ_ACCESS_KEY");
    static final String SECRET_KEY = System.getenv("MQ_SECRET_KEY");

    final String name;
    /** Applies to the clients that are built next. */
    final ClientConfigurationBuilder configuration = ClientConfiguration.newBuilder();
    private final List<AutoCloseable> clients = new ArrayList<>();

    Fixture(String endpoint, String name) {
        this.name = name;
        configuration.setEndpoints(endpoint).setRequestTimeout(Duration.ofSeconds(REQUEST_SECONDS));
        if (ACCESS_KEY != null) {
            configuration.setCredentialProvider(new StaticSessionCredentialsProvider(ACCESS_KEY, SECRET_KEY));
        }
    }

    String ask(String... words) {
        return Driver.ask(name, String.join(" ", words));
    }

    /** Lets later clients dial the address that the driver responds with. */
    void dial(String... request) {
        configuration.setEndpoints(ask(request));
    }

    String endpoint() {
        return configuration.build().getEndpoints();
    }

    void createTopic(int queues, String type) {
        ask("topic", name, Integer.toString(queues), "message.type=" + type);
    }

    void createGroup(String... settings) {
        ask("group", name, String.join(" ", settings));
    }

    /** Waits until the topic has so many messages, and returns all bodies, sorted and with spaces between. */
    String read(int count) {
        return ask("read", name, Integer.toString(count));
    }

    String readDeadLetter() {
        return ask("read", "%DLQ%" + name, "1");
    }

    /** Waits until no half message is open. Then the topic must have this body once, and no other. */
    void hasCommittedOnly(String body) {
        ask("settled", name);
        equal(read(1), body);
    }

    MessageBuilder message(String body) {
        return PROVIDER.newMessageBuilder().setTopic(name).setBody(body.getBytes(StandardCharsets.UTF_8));
    }

    static String body(MessageView message) {
        return StandardCharsets.UTF_8.decode(message.getBody()).toString();
    }

    static List<String> bodies(List<MessageView> messages) {
        return messages.stream().map(Fixture::body).toList();
    }

    /** {@code PREFIX0}, {@code PREFIX1} and so on. */
    static List<String> numbered(String prefix, int count) {
        return IntStream.range(0, count).mapToObj(number -> prefix + number).toList();
    }

    Producer producer() throws Exception {
        return producer(new Checker());
    }

    Producer producer(TransactionChecker checker) throws Exception {
        var builder = PROVIDER.newProducerBuilder().setClientConfiguration(configuration.build());
        return closedAtEnd(builder.setTopics(name).setTransactionChecker(checker).build());
    }

    void sendAll(Producer producer, List<String> bodies) throws Exception {
        for (String body : bodies) {
            producer.send(message(body).build());
        }
    }

    PushConsumer pushConsumer(MessageListener listener) throws Exception {
        var builder = PROVIDER.newPushConsumerBuilder().setClientConfiguration(configuration.build());
        builder.setConsumerGroup(name).setSubscriptionExpressions(Map.of(name, new FilterExpression("*")));
        return closedAtEnd(builder.setMessageListener(listener).build());
    }

    /** Starts a push consumer that records its messages. */
    Deliveries consume() throws Exception {
        var deliveries = new Deliveries();
        pushConsumer(deliveries);
        return deliveries;
    }

    SimpleConsumer simpleConsumer() throws Exception {
        return simpleConsumer(name, new FilterExpression("*"), Duration.ofSeconds(2));
    }

    SimpleConsumer simpleConsumer(String group, FilterExpression filter, Duration await) throws Exception {
        var builder = PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(configuration.build());
        builder.setConsumerGroup(group).setSubscriptionExpressions(Map.of(name, filter));
        return closedAtEnd(builder.setAwaitDuration(await).build());
    }

    /** Receives the next message, and does not acknowledge it. */
    static MessageView receiveOne(SimpleConsumer consumer, Duration invisibleTime) throws Exception {
        List<MessageView> received = new ArrayList<>();
        until("a message comes", () -> received.addAll(consumer.receive(1, invisibleTime)));
        return received.get(0);
    }

    /** Receives and acknowledges so many messages, one by one. */
    static List<MessageView> receive(SimpleConsumer consumer, int count) throws Exception {
        List<MessageView> received = new ArrayList<>();
        while (received.size() < count) {
            MessageView message = receiveOne(consumer, LONG_INVISIBLE_TIME);
            consumer.ack(message);
            received.add(message);
        }
        return received;
    }

    <T extends AutoCloseable> T closedAtEnd(T client) {
        clients.add(client);
        return client;
    }

    /** Does not wait, because a push consumer first lets its long polls run out. */
    @Override
    public void close() {
        for (AutoCloseable client : clients) {
            new Thread(new FutureTask<Void>(() -> {
                client.close();
                return null;
            })).start();
        }
    }
}
