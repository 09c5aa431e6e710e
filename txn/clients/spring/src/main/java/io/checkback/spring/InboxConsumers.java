package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.reflect.Method;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BiFunction;
import java.util.function.Function;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.MessageExt;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.context.SmartLifecycle;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.MethodIntrospector.MetadataLookup;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/** Finds the methods with {@link InboxListener}, and runs one push consumer for each of their groups. */
final class InboxConsumers implements SmartInitializingSingleton, SmartLifecycle {
    /** The parameter types that need no codec. */
    private static final Map<Type, Function<MessageExt, Object>> RAW_ARGUMENTS = Map.of(
            MessageExt.class, message -> message,
            byte[].class, message -> message.getBody(),
            String.class, message -> new String(message.getBody(), UTF_8));

    private final ConfigurableListableBeanFactory beans;
    private final RocketMqClients clients;
    private final Inbox inbox;
    private final PayloadCodec codec;
    private final ListenerRules rules;
    private final List<DefaultMQPushConsumer> consumers = new ArrayList<>();

    /** {@code inboxOf} returns the inbox for a payload and its message. */
    private record Subscription(Object bean, Method method, String tags, ConsumerOptions options,
            BiFunction<Object, MessageExt, Inbox> inboxOf) {}

    InboxConsumers(ConfigurableListableBeanFactory beans, RocketMqClients clients, Inbox inbox, PayloadCodec codec) {
        this.beans = beans;
        this.clients = clients;
        this.inbox = inbox;
        this.codec = codec;
        this.rules = new ListenerRules(beans, inbox.transactionManager());
    }

    @Override
    public void afterSingletonsInstantiated() {
        rules.checkCalledMethods(inbox.dataSource());
    }

    @Override
    public synchronized void start() {
        subscriptionsByGroupAndTopic().forEach((group, topics) -> {
            try {
                startConsumer(group, topics);
            } catch (MQClientException | RuntimeException cause) {
                stop();
                throw new CheckbackException("cannot start the consumer of group " + group, cause);
            }
        });
    }

    @Override
    public synchronized void stop() {
        consumers.forEach(DefaultMQPushConsumer::shutdown);
        consumers.clear();
    }

    @Override
    public synchronized boolean isRunning() {
        return !consumers.isEmpty();
    }

    private Map<String, Map<String, Subscription>> subscriptionsByGroupAndTopic() {
        var groups = new HashMap<String, Map<String, Subscription>>();
        for (var name : beans.getBeanNamesForType(Object.class)) {
            listenersOf(name).forEach((method, listener) -> {
                var subscription = subscription(name, method, listener);
                var topics = groups.computeIfAbsent(beans.resolveEmbeddedValue(listener.group()), it -> new HashMap<>());
                Assert.state(topics.values().stream().allMatch(other -> other.options().equals(subscription.options())),
                        "the listeners of a group must agree on ordered and concurrency: " + method);
                Assert.state(topics.put(beans.resolveEmbeddedValue(listener.topic()), subscription) == null,
                        "another @InboxListener has the same group and topic as " + method);
            });
        }
        return groups;
    }

    private Subscription subscription(String beanName, Method method, InboxListener listener) {
        var inboxOf = inboxOf(AutoProxyUtils.determineTargetClass(beans, beanName), method, listener);
        var bean = beans.getBean(beanName);
        if (codec instanceof JsonCodecs.Missing) {
            // Otherwise every message would become a dead letter.
            Assert.state(RAW_ARGUMENTS.containsKey(method.getParameterTypes()[0]),
                    "no JSON mapper reads the parameter of " + method + ": " + JsonCodecs.ADVICE);
        }
        var invocable = AopUtils.selectInvocableMethod(method, bean.getClass());
        ReflectionUtils.makeAccessible(invocable);
        var concurrency = beans.resolveEmbeddedValue(listener.concurrency());
        Assert.state(concurrency.matches("\\d{1,9}"), "the concurrency of " + method + " is no number: " + concurrency);
        var options = new ConsumerOptions(listener.ordered(), Integer.parseInt(concurrency));
        return new Subscription(bean, invocable, beans.resolveEmbeddedValue(listener.tags()), options, inboxOf);
    }

    private BiFunction<Object, MessageExt, Inbox> inboxOf(Class<?> type, Method method, InboxListener listener) {
        var configured = inbox.withTransaction(rules.check(type, method));
        if (ShardRouters.isShardingSphere(inbox.dataSource())) {
            ShardingSphereRouter.checkListener(method, listener, inbox.dataSource());
        }
        var declared = ShardRouters.declaredShard(type, method, inbox.dataSource());
        if (listener.shard().isEmpty()) {
            var fixed = declared == null ? configured : configured.onShard(declared);
            return (payload, message) -> fixed;
        }
        Assert.state(declared == null, "remove either @DS or the attribute shard from " + method);
        inbox.requireRouter();
        var shard = ShardExpression.parse(beans.resolveEmbeddedValue(listener.shard()), beans);
        return (payload, message) -> configured.onShard(shard.shardOf(payload, message));
    }

    private Map<Method, InboxListener> listenersOf(String beanName) {
        var type = ScopedProxyUtils.isScopedTarget(beanName) ? null : AutoProxyUtils.determineTargetClass(beans, beanName);
        if (type == null || !AnnotationUtils.isCandidateClass(type, InboxListener.class)) {
            return Map.of();
        }
        MetadataLookup<InboxListener> lookup = it -> AnnotatedElementUtils.findMergedAnnotation(it, InboxListener.class);
        return MethodIntrospector.selectMethods(type, lookup);
    }

    private void startConsumer(String group, Map<String, Subscription> topics) throws MQClientException {
        var options = topics.values().iterator().next().options();
        var consumer = clients.consumer(group, options, message -> deliver(group, topics.get(message.getTopic()), message));
        consumers.add(consumer);
        for (var topic : topics.entrySet()) {
            consumer.subscribe(topic.getKey(), topic.getValue().tags());
        }
        consumer.start();
    }

    private void deliver(String group, Subscription subscription, MessageExt message) {
        Assert.state(subscription != null, "the group has no @InboxListener for this topic");
        var method = subscription.method();
        var argument = decode(message, method);
        var target = subscription.inboxOf().apply(argument, message);
        target.handle(group, message, () -> ReflectionUtils.invokeMethod(method, subscription.bean(), argument));
    }

    private Object decode(MessageExt message, Method method) {
        var type = method.getGenericParameterTypes()[0];
        var raw = RAW_ARGUMENTS.get(type);
        try {
            return raw == null ? codec.decode(message.getBody(), type) : raw.apply(message);
        } catch (RuntimeException cause) {
            throw new CheckbackException("cannot read the body as the parameter of " + method, cause);
        }
    }
}
