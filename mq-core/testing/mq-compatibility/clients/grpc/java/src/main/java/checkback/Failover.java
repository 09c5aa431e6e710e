package checkback;

import static checkback.Checks.retry;
import static checkback.Fixture.body;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/**
 * Producers with default settings that keep sending while a test takes masters away:
 * {@code java -cp grpc-java.jar checkback.Failover ENDPOINT...}. The first producer dials the first endpoint, and so on. The test
 * writes the commands {@code send TOPIC}, {@code transact TOPIC} and {@code end}, and reads lines {@code PRODUCER WORD TEXT}: see
 * {@code mq-lab/src/group/senders.rs}.
 */
final class Failover {
    private static final int PAUSE_MILLIS = 20;
    private static final TransactionResolution COMMIT = TransactionResolution.COMMIT;
    private static final TransactionResolution ROLLBACK = TransactionResolution.ROLLBACK;
    private static final TransactionResolution UNKNOWN = TransactionResolution.UNKNOWN;
    /** The answers of a transaction: the first is the producer's own verdict, the others are for checks. The last one is its outcome. */
    private static final List<List<TransactionResolution>> SCRIPTS = List.of(
        List.of(COMMIT), List.of(ROLLBACK), List.of(UNKNOWN, COMMIT), List.of(UNKNOWN, ROLLBACK),
        List.of(UNKNOWN, UNKNOWN, UNKNOWN, COMMIT));
    /** The answers that each transaction has yet to give, by body. The broker may ask any producer of the topic. */
    private static final Map<String, List<TransactionResolution>> ANSWERS = new HashMap<>();

    private static volatile boolean ending;

    private final int number;
    private final String topic;
    private final boolean transactional;

    private Failover(int number, String topic, boolean transactional) {
        this.number = number;
        this.topic = topic;
        this.transactional = transactional;
    }

    public static void main(String[] endpoints) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        int producers = 0;
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            if (words[0].equals("end")) {
                ending = true;
            } else {
                new Failover(producers, words[1], words[0].equals("transact")).start(endpoints[producers]);
                producers++;
            }
        }
        System.exit(0);
    }

    private void start(String endpoint) throws Exception {
        var configuration = ClientConfiguration.newBuilder().setEndpoints(endpoint).build();
        var builder = Fixture.PROVIDER.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic);
        builder.setTransactionChecker(message -> {
            say("checked", body(message));
            return nextAnswer(body(message));
        });
        // A JVM that has just started may miss the default timeout.
        Producer producer = retry(builder::build);
        new Thread(() -> run(producer)).start();
    }

    private void run(Producer producer) {
        for (int sequence = 0; !ending; sequence++) {
            String body = "grpc-" + number + "-" + sequence;
            try {
                Thread.sleep(PAUSE_MILLIS);
                if (transactional) {
                    transact(producer, body, SCRIPTS.get(sequence % SCRIPTS.size()));
                } else {
                    producer.send(message(body));
                    say("published", body);
                }
                say("succeeded", Long.toString(System.currentTimeMillis()));
            } catch (Exception failure) {
                say("failed", Checks.describe(failure));
            }
        }
        say("ended", "sending");
    }

    private void transact(Producer producer, String body, List<TransactionResolution> script) throws Exception {
        Transaction transaction = producer.beginTransaction();
        setAnswers(body, List.of(UNKNOWN));
        try {
            producer.send(message(body), transaction);
        } catch (Exception failure) {
            // The half message may be stored, but it has no local transaction.
            setAnswers(body, List.of(ROLLBACK));
            throw failure;
        }
        if (script.contains(COMMIT)) {
            say("published", body);
        }
        setAnswers(body, script);
        TransactionResolution verdict = nextAnswer(body);
        if (verdict == COMMIT) {
            transaction.commit();
        } else if (verdict == ROLLBACK) {
            transaction.rollback();
        }
    }

    private static synchronized void setAnswers(String body, List<TransactionResolution> answers) {
        ANSWERS.put(body, new ArrayList<>(answers));
    }

    private static synchronized TransactionResolution nextAnswer(String body) {
        List<TransactionResolution> answers = ANSWERS.get(body);
        return answers.size() > 1 ? answers.remove(0) : answers.get(0);
    }

    private Message message(String body) {
        return Fixture.PROVIDER.newMessageBuilder().setTopic(topic).setBody(body.getBytes(StandardCharsets.UTF_8)).build();
    }

    private void say(String word, String text) {
        System.out.println(number + " " + word + " " + text);
    }
}
