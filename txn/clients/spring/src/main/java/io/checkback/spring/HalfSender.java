package io.checkback.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.hook.CheckForbiddenContext;
import org.apache.rocketmq.client.hook.CheckForbiddenHook;
import org.apache.rocketmq.client.impl.producer.DefaultMQProducerImpl;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.MessageQueueSelector;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.constant.PermName;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.exception.RemotingConnectException;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.ResponseCode;
import org.apache.rocketmq.remoting.protocol.route.QueueData;

/** Sends a half message to a broker that honours its delay or order. Knows no database. */
final class HalfSender implements CheckForbiddenHook {
    private static final Log LOG = LogFactory.getLog(HalfSender.class);
    /** Only Checkback's broker knows this request, and any user may send it. */
    private static final int GET_CLUSTER_VIEW = 7021;
    private static final String MOVING = "[MOVING]";
    private static final long MOVING_BACKOFF_MS = 50;
    /** A drain rejects sends for up to 8 s at a time. */
    private static final Duration MOVING_TIMEOUT = Duration.ofSeconds(15);
    private static final MessageQueueSelector RANDOM_QUEUE =
            (queues, message, argument) -> queues.get(ThreadLocalRandom.current().nextInt(queues.size()));

    private final DefaultMQProducer producer;
    private final DefaultMQProducerImpl client;
    /** The brokers that are known to run Checkback rather than Apache RocketMQ. */
    private final Set<String> verifiedBrokers = ConcurrentHashMap.newKeySet();
    /**
     * Maps the broker in an order key's home (its original queue) to the broker that last accepted its messages. For
     * example, broker-a maps to broker-b after broker-a was drained into it.
     */
    private final Map<String, String> owners = new ConcurrentHashMap<>();

    @SuppressWarnings("deprecation") // The producer has no other access to its hooks and routes.
    HalfSender(DefaultMQProducer producer) {
        this.producer = producer;
        client = producer.getDefaultMQProducerImpl();
        client.registerCheckForbiddenHook(this);
    }

    /** Returns a writable queue of the message's topic, as {@code BROKER_NAME:QUEUE_ID}. */
    String chooseHome(Message message) throws MQClientException, RemotingException {
        var queue = client.invokeMessageQueueSelector(message, RANDOM_QUEUE, null, producer.getSendMsgTimeout());
        return queue.getBrokerName() + ":" + queue.getQueueId();
    }

    void send(Message message) throws MQClientException, MQBrokerException, RemotingException, InterruptedException {
        var home = message.getProperty(Messages.HOME);
        if (home == null) {
            requireStored(producer.send(message));
            return;
        }
        var homeBroker = home.substring(0, home.lastIndexOf(':'));
        long start = System.nanoTime();
        var rejections = new ArrayList<String>();
        while (!sendToOwner(message, homeBroker, rejections)) {
            var reasons = String.join("; ", rejections);
            if (!reasons.contains(MOVING) || System.nanoTime() - start > MOVING_TIMEOUT.toNanos()) {
                throw new CheckbackException("no broker accepts the order key's home " + home + ": " + reasons);
            }
            rejections.clear();
            Thread.sleep(MOVING_BACKOFF_MS);
        }
    }

    /** Tries the expected broker, and then all others. That is safe, because only the queue's owner accepts the message. */
    private boolean sendToOwner(Message message, String homeBroker, List<String> rejections)
            throws RemotingException, InterruptedException {
        var expected = owners.getOrDefault(homeBroker, homeBroker);
        var triedAddress = masterAddress(expected);
        if (sendToBroker(message, expected, rejections)) {
            return true;
        }
        for (var name : refreshReadableBrokers(message.getTopic())) {
            // The expected broker is tried again if the refreshed route has a new address for its master.
            boolean wasTried = name.equals(expected) && Objects.equals(masterAddress(name), triedAddress);
            if (!wasTried && sendToBroker(message, name, rejections)) {
                owners.put(homeBroker, name);
                return true;
            }
        }
        return false;
    }

    private String masterAddress(String name) {
        return client.getMqClientFactory().findBrokerAddressInPublish(name);
    }

    private boolean sendToBroker(Message message, String name, List<String> rejections)
            throws RemotingException, InterruptedException {
        try {
            // Queue 0 is a placeholder: the broker reads the real queue from the property CHECKBACK_HOME.
            requireStored(producer.send(message, new MessageQueue(message.getTopic(), name, 0)));
            return true;
        } catch (MQBrokerException | MQClientException | RemotingConnectException rejection) {
            // The further lines only link to Apache's FAQ.
            rejections.add(name + ": " + rejection.getMessage().lines().findFirst().orElse(""));
            return false;
        } catch (RemotingException unanswered) {
            // The message may be stored, so it is not sent again. The next one must find a new master.
            refreshReadableBrokers(message.getTopic());
            throw unanswered;
        }
    }

    private List<String> refreshReadableBrokers(String topic) {
        var instance = client.getMqClientFactory();
        try {
            instance.updateTopicRouteInfoFromNameServer(topic);
        } catch (IllegalStateException unreachable) {
            LOG.warn("no name server responds, so the last route of " + topic + " stays in use: " + unreachable);
        }
        var route = instance.getAnExistTopicRouteData(topic);
        if (route == null) {
            return List.of();
        }
        return route.getQueueDatas().stream()
                .filter(queues -> PermName.isReadable(queues.getPerm()))
                .map(QueueData::getBrokerName)
                .toList();
    }

    private static void requireStored(SendResult result) {
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new CheckbackException("the broker did not store the message safely: " + result.getSendStatus());
        }
    }

    @Override
    public String hookName() {
        return "checkback";
    }

    /** Runs before each attempt of a send. Apache's broker would accept a delay or an order key, and ignore it. */
    @Override
    public void checkForbidden(CheckForbiddenContext attempt) throws MQClientException {
        var properties = attempt.getMessage().getProperties();
        var name = attempt.getMq().getBrokerName();
        boolean needsCheckback = properties.containsKey(Messages.DELAY_MS) || properties.containsKey(Messages.HOME);
        if (!needsCheckback || verifiedBrokers.contains(name)) {
            return;
        }
        var response = requestClusterView(attempt.getBrokerAddr());
        if (response.getCode() == ResponseCode.REQUEST_CODE_NOT_SUPPORTED) {
            throw new MQClientException(response.getCode(),
                    "a delay or an order key needs Checkback's broker, and " + name + " is another one");
        }
        if (response.getCode() != ResponseCode.SUCCESS) {
            throw new MQClientException(response.getCode(), response.getRemark());
        }
        verifiedBrokers.add(name);
    }

    private RemotingCommand requestClusterView(String address) throws MQClientException {
        var remoting = client.getMqClientFactory().getMQClientAPIImpl().getRemotingClient();
        var request = RemotingCommand.createRequestCommand(GET_CLUSTER_VIEW, null);
        try {
            return remoting.invokeSync(address, request, producer.getSendMsgTimeout());
        } catch (RemotingException cause) {
            throw new MQClientException(cause.getMessage(), cause);
        } catch (InterruptedException cause) {
            Thread.currentThread().interrupt();
            throw new CheckbackException("the thread was interrupted", cause);
        }
    }
}
