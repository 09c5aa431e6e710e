package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.MessageExt;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.context.SmartLifecycle;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.MethodIntrospector.MetadataLookup;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/** Finds the methods with {@link InboxListener}, and runs one push consumer for each of their groups. */
final class InboxConsumers implements SmartLifecycle {
    private final ConfigurableListableBeanFactory beans;
    private final RocketMqClients clients;
    private final Inbox inbox;
    private final ObjectMapper json;
    private final List<DefaultMQPushConsumer> consumers = new ArrayList<>();

    private record Subscription(Object bean, Method method, String tags) {}

    InboxConsumers(ConfigurableListableBeanFactory beans, RocketMqClients clients, Inbox inbox, ObjectMapper json) {
        this.beans = beans;
        this.clients = clients;
        this.inbox = inbox;
        this.json = json;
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
        var rules = new ListenerRules(beans, inbox.transactionManager());
        for (var name : beans.getBeanNamesForType(Object.class)) {
            listenersOf(name).forEach((method, listener) -> {
                rules.check(AutoProxyUtils.determineTargetClass(beans, name), method);
                var bean = beans.getBean(name);
                var invocable = AopUtils.selectInvocableMethod(method, bean.getClass());
                ReflectionUtils.makeAccessible(invocable);
                var subscription = new Subscription(bean, invocable, beans.resolveEmbeddedValue(listener.tags()));
                var topics = groups.computeIfAbsent(beans.resolveEmbeddedValue(listener.group()), it -> new HashMap<>());
                Assert.state(topics.put(beans.resolveEmbeddedValue(listener.topic()), subscription) == null,
                        "another @InboxListener has the same group and topic as " + method);
            });
        }
        return groups;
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
        var consumer = clients.consumer(group, message -> deliver(group, topics.get(message.getTopic()), message));
        consumers.add(consumer);
        for (var topic : topics.entrySet()) {
            consumer.subscribe(topic.getKey(), topic.getValue().tags());
        }
        consumer.start();
    }

    private void deliver(String group, Subscription subscription, MessageExt message) {
        Assert.state(subscription != null, "the group has no @InboxListener for this topic");
        try {
            var argument = decode(message, subscription.method());
            inbox.handle(group, message,
                    () -> ReflectionUtils.invokeMethod(subscription.method(), subscription.bean(), argument));
        } catch (IOException cause) {
            throw new CheckbackException("cannot read the body as the parameter of " + subscription.method(), cause);
        }
    }

    private Object decode(MessageExt message, Method method) throws IOException {
        var type = method.getGenericParameterTypes()[0];
        if (type == MessageExt.class) {
            return message;
        }
        if (type == byte[].class) {
            return message.getBody();
        }
        return type == String.class
                ? new String(message.getBody(), UTF_8)
                : json.readValue(message.getBody(), json.constructType(type));
    }
}
