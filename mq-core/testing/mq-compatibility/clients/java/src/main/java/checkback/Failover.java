package checkback;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Producers that keep sending while a test takes masters away:
 * {@code java -cp java-clients.jar checkback.Failover NAME_SERVERS ROUTE_INTERVAL_MILLIS SEND_TIMEOUT_MILLIS}. Each producer has
 * a client of its own. The test writes the commands {@code send TOPIC}, {@code transact TOPIC}, {@code route PRODUCER} and
 * {@code end}, and reads lines {@code PRODUCER WORD TEXT}: see {@code mq-lab/src/group/senders.rs}.
 */
final class Failover implements TransactionListener {
    private static final int PAUSE_MILLIS = 20;
    private static final LocalTransactionState COMMIT = LocalTransactionState.COMMIT_MESSAGE;
    private static final LocalTransactionState ROLLBACK = LocalTransactionState.ROLLBACK_MESSAGE;
    private static final LocalTransactionState UNKNOWN = LocalTransactionState.UNKNOW;
    /** The answers of a transaction: the first for the local transaction, the others for checks. The last one is its outcome. */
    private static final List<List<LocalTransactionState>> SCRIPTS = List.of(
        List.of(COMMIT), List.of(ROLLBACK), List.of(UNKNOWN, COMMIT), List.of(UNKNOWN, ROLLBACK),
        List.of(UNKNOWN, UNKNOWN, UNKNOWN, COMMIT));

    private static volatile boolean ending;

    private final int number;
    private final String topic;
    private final boolean transactional;
    private final TransactionMQProducer producer;
    /** The answers that each local transaction has yet to give, by body. */
    private final Map<String, Queue<LocalTransactionState>> answers = new ConcurrentHashMap<>();
    private volatile String inFlight;
    private volatile boolean wantsRoute;

    private Failover(int number, String topic, boolean transactional, String[] settings) {
        this.number = number;
        this.topic = topic;
        this.transactional = transactional;
        producer = new TransactionMQProducer("failover-" + number);
        producer.setInstanceName("failover-" + number);
        producer.setNamesrvAddr(settings[0]);
        producer.setPollNameServerInterval(Integer.parseInt(settings[1]));
        producer.setHeartbeatBrokerInterval(Integer.parseInt(settings[1]));
        producer.setSendMsgTimeout(Integer.parseInt(settings[2]));
        producer.setMqClientApiTimeout(Integer.parseInt(settings[2]));
        producer.setTransactionListener(this);
    }

    public static void main(String[] settings) throws Exception {
        List<Failover> all = new ArrayList<>();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            switch (words[0]) {
                case "route" -> all.get(Integer.parseInt(words[1])).wantsRoute = true;
                case "end" -> ending = true;
                default -> {
                    var added = new Failover(all.size(), words[1], words[0].equals("transact"), settings);
                    all.add(added);
                    added.producer.start();
                    new Thread(added::run).start();
                }
            }
        }
        System.exit(0);
    }

    private void run() {
        for (int sequence = 0; !ending; sequence++) {
            try {
                Thread.sleep(PAUSE_MILLIS);
                if (wantsRoute) {
                    wantsRoute = false;
                    producer.getDefaultMQProducerImpl().getMqClientFactory().updateTopicRouteInfoFromNameServer(topic);
                }
                send(sequence);
            } catch (Exception | AssertionError failure) {
                say("failed", (failure + " " + failure.getCause()).replace('\n', ' '));
            } finally {
                inFlight = null;
            }
        }
        say("ended", "sending");
    }

    private void send(int sequence) throws Exception {
        String body = "java-" + number + "-" + sequence;
        Message message = Fixture.message(topic, "tag", body);
        inFlight = body;
        SendResult result = transactional
            ? producer.sendMessageInTransaction(message, SCRIPTS.get(sequence % SCRIPTS.size()))
            : producer.send(message);
        Fixture.isOk(result);
        if (!transactional) {
            say("published", body);
        }
        say("succeeded", Long.toString(System.currentTimeMillis()));
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        Queue<LocalTransactionState> script = new ConcurrentLinkedQueue<>();
        ((List<?>) argument).forEach(answer -> script.add((LocalTransactionState) answer));
        if (script.contains(COMMIT)) {
            say("published", Fixture.body(message));
        }
        LocalTransactionState first = next(script);
        answers.put(Fixture.body(message), script);
        return first;
    }

    /** A half whose send has failed has no local transaction, so it is rolled back. */
    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        String body = Fixture.body(message);
        say("checked", body);
        if (body.equals(inFlight)) {
            return UNKNOWN;
        }
        return answers.containsKey(body) ? next(answers.get(body)) : ROLLBACK;
    }

    private static synchronized LocalTransactionState next(Queue<LocalTransactionState> script) {
        return script.size() > 1 ? script.remove() : script.element();
    }

    private void say(String word, String text) {
        System.out.println(number + " " + word + " " + text);
    }
}
