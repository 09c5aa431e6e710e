package checkback;

import static checkback.Fixture.body;
import static checkback.Fixture.holds;
import static checkback.Fixture.isOk;
import static checkback.Fixture.listener;
import static checkback.Fixture.message;
import static checkback.Fixture.same;

import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.exception.RequestTimeoutException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.RequestCallback;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.exception.RemotingException;

/** Request and reply: a message whose sender waits for the answer of its consumer. */
final class Requests {
    private static final long TIMEOUT_MILLIS = 40_000;

    private Requests() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("request-reply", Requests::reply);
        all.put("request-without-reply", Requests::noReply);
    }

    /** A consumer that answers every request with its body in capitals. */
    private static void answering(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "warmup", "warmup")));
        var consumer = fixture.consumer(fixture.group("answering"), fixture.topic(), "ask");
        consumer.registerMessageListener(listener(request -> {
            try {
                byte[] answer = body(request).toUpperCase().getBytes(StandardCharsets.UTF_8);
                isOk(producer.send(MessageUtil.createReplyMessage(request, answer), 10_000));
            } catch (Exception failure) {
                throw new IllegalStateException(failure);
            }
        }));
        consumer.start();
    }

    private static void reply(Fixture fixture) throws Exception {
        answering(fixture);
        // A separate client, like a service that sends requests to another one.
        var asking = fixture.asking();
        for (int i = 0; i < 5; i++) {
            var reply = ask(fixture, asking, "hello" + i, TIMEOUT_MILLIS);
            same("reply", "HELLO" + i, body(reply.get(TIMEOUT_MILLIS, TimeUnit.MILLISECONDS)));
        }
    }

    /** Waits for the reply by callback. 5.3.3 first calls back with null when the request is sent, which does not count. */
    private static CompletableFuture<Message> ask(Fixture fixture, DefaultMQProducer asking, String text, long millis)
            throws Exception {
        var replied = new CompletableFuture<Message>();
        asking.request(message(fixture.topic(), "ask", text), new RequestCallback() {
            @Override
            public void onSuccess(Message reply) {
                if (reply != null) {
                    replied.complete(reply);
                }
            }

            @Override
            public void onException(Throwable failure) {
                replied.completeExceptionally(failure);
            }
        }, millis);
        return replied;
    }

    private static void noReply(Fixture fixture) throws Exception {
        var asking = fixture.asking();
        isOk(asking.send(message(fixture.topic(), "warmup", "warmup")));
        // The timeout includes the send. If a busy machine uses it up for that, the request is repeated with a longer one.
        for (long millis = 5_000; ; millis *= 2) {
            Throwable failure;
            try {
                ask(fixture, asking, "hello", millis).get(millis + TIMEOUT_MILLIS, TimeUnit.MILLISECONDS);
                throw new AssertionError("somebody replied");
            } catch (ExecutionException failed) {
                failure = failed.getCause();
            } catch (RemotingException unsent) {
                failure = unsent;
            }
            if (failure instanceof RequestTimeoutException) {
                return;
            }
            boolean isUnsent = failure instanceof RemotingException || failure.getCause() instanceof RemotingException;
            holds(isUnsent && millis < TIMEOUT_MILLIS, "a timeout, not " + failure);
        }
    }
}
