package checkback.dashboard;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * Times the calls with which RocketMQ Dashboard 2.1 fills its lists of topics and of groups:
 * {@code java -cp mqadmin.jar checkback.dashboard.Lists NAME_SERVER BROKER WARM_UP_SECONDS RUNS}. Prints a line for each
 * list: its name, the median milliseconds, and what it has counted. The dashboard's own work and its HTTP are left out.
 */
public final class Lists {
    private static final long CALL_MILLIS = 60_000;
    /** The dashboard asks about so many groups at the same time. */
    private static final int THREADS = 10;

    private final DefaultMQAdminExt admin = new DefaultMQAdminExt(CALL_MILLIS);
    private final DefaultMQProducer producer = new DefaultMQProducer("dashboard-lists");
    private final ExecutorService threads = Executors.newFixedThreadPool(THREADS);
    private final String broker;

    private Lists(String nameServer, String broker) throws MQClientException {
        this.broker = broker;
        admin.setNamesrvAddr(nameServer);
        admin.start();
        producer.setNamesrvAddr(nameServer);
        producer.start();
    }

    public static void main(String[] args) {
        int status = 1;
        try {
            var lists = new Lists(args[0], args[1]);
            time("topics", lists::topics, Double.parseDouble(args[2]), Integer.parseInt(args[3]));
            time("groups", lists::lag, Double.parseDouble(args[2]), Integer.parseInt(args[3]));
            status = 0;
        } catch (Exception failure) {
            failure.printStackTrace();
        }
        // The clients leave running threads.
        System.exit(status);
    }

    private static void time(String name, Callable<Long> list, double warmUpSeconds, int runs) throws Exception {
        long warm = System.nanoTime() + (long) (warmUpSeconds * 1e9);
        while (System.nanoTime() < warm) {
            list.call();
        }
        long counted = 0;
        double[] millis = new double[runs];
        for (int run = 0; run < runs; run++) {
            long started = System.nanoTime();
            counted = list.call();
            millis[run] = (System.nanoTime() - started) / 1e6;
        }
        Arrays.sort(millis);
        System.out.println(name + " " + millis[runs / 2] + " " + counted);
    }

    /** Returns the number of topics. The dashboard has the cluster's brokers in a cache, so this does not ask for them. */
    private long topics() throws Exception {
        producer.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl().getSystemTopicList(CALL_MILLIS);
        return admin.getAllTopicConfig(broker, CALL_MILLIS).getTopicConfigTable().size();
    }

    /** Returns the lag of all groups. */
    private long lag() throws Exception {
        List<Callable<Long>> questions = new ArrayList<>();
        for (String group : admin.getAllSubscriptionGroup(broker, CALL_MILLIS).getSubscriptionGroupTable().keySet()) {
            questions.add(() -> lagOf(group));
        }
        long lag = 0;
        for (Future<Long> answer : threads.invokeAll(questions)) {
            lag += answer.get();
        }
        return lag;
    }

    private long lagOf(String group) throws Exception {
        long lag = 0;
        try {
            lag = admin.examineConsumeStats(group).computeTotalDiff();
            admin.examineConsumerConnectionInfo(group);
        } catch (MQBrokerException | MQClientException refused) {
            // The group is offline, or is one of the broker's own and has no route.
        }
        return lag;
    }
}
