package io.checkback.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.function.Function;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.context.SmartLifecycle;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.MethodIntrospector.MetadataLookup;
import org.springframework.core.ResolvableType;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/** Finds the methods with {@link InboxListener}, and runs a consumer for each. */
final class InboxConsumers implements SmartLifecycle {
    /** The parameter types that need no codec. */
    private static final Map<Type, Function<ReceivedMessage, Object>> RAW_ARGUMENTS = Map.of(
            ReceivedMessage.class, message -> message,
            byte[].class, ReceivedMessage::body,
            String.class, ReceivedMessage::text);

    private final ConfigurableListableBeanFactory beans;
    private final InboxConsumerFactory factory;
    private final Inbox inbox;
    private final PayloadCodec codec;
    private final ListenerRules rules;
    private final List<InboxConsumer> consumers = new ArrayList<>();

    private record Listener(Method method, ConsumerOptions options, Inbox inbox, Consumer<List<ReceivedMessage>> handler) {}

    InboxConsumers(ConfigurableListableBeanFactory beans, InboxConsumerFactory factory, Inbox inbox, PayloadCodec codec) {
        this.beans = beans;
        this.factory = factory;
        this.inbox = inbox;
        this.codec = codec;
        this.rules = new ListenerRules(beans, inbox.database().transactions());
    }

    @Override
    public synchronized void start() {
        try {
            for (var listener : findListeners()) {
                var consumer = factory.create(listener.options(), listener.inbox(), listener.handler());
                consumers.add(consumer);
                consumer.start();
            }
        } catch (RuntimeException failure) {
            stop();
            throw failure;
        }
    }

    @Override
    public synchronized void stop() {
        Background.forEach(consumers, InboxConsumer::close);
        consumers.clear();
    }

    @Override
    public synchronized boolean isRunning() {
        return !consumers.isEmpty();
    }

    private List<Listener> findListeners() {
        var listeners = new ArrayList<Listener>();
        for (var name : beans.getBeanNamesForType(Object.class)) {
            listenersOf(name).forEach((method, annotation) -> {
                var listener = listener(name, method, annotation);
                for (var other : listeners) {
                    if (other.options().group().equals(listener.options().group())) {
                        Assert.state(!other.options().topic().equals(listener.options().topic()),
                                other.method() + " has the same group and topic as " + method);
                        Assert.state(other.options().ordered() == annotation.ordered(),
                                "the listeners of a group must agree on ordered: " + method);
                    }
                }
                listeners.add(listener);
            });
        }
        return listeners;
    }

    private Listener listener(String beanName, Method method, InboxListener annotation) {
        var type = AutoProxyUtils.determineTargetClass(beans, beanName);
        var configured = inbox.withTransaction(rules.check(type, method));
        boolean isBatch = annotation.batchSize() != 0;
        var decoder = decoder(method, isBatch);
        if (!annotation.key().isEmpty()) {
            configured = configured.withKey(expression(annotation.key(), decoder));
        }
        configured = withShard(configured, type, method, annotation.shard(), decoder);

        var bean = beans.getBean(beanName);
        var invocable = AopUtils.selectInvocableMethod(method, bean.getClass());
        ReflectionUtils.makeAccessible(invocable);
        var concurrency = beans.resolveEmbeddedValue(annotation.concurrency());
        Assert.state(concurrency.matches("\\d{1,9}"), "the concurrency of " + method + " is no number: " + concurrency);
        var options = new ConsumerOptions(beans.resolveEmbeddedValue(annotation.group()),
                beans.resolveEmbeddedValue(annotation.topic()), beans.resolveEmbeddedValue(annotation.tags()),
                annotation.ordered(), Integer.parseInt(concurrency), isBatch ? annotation.batchSize() : 1);
        return new Listener(method, options, configured, messages -> {
            var payloads = messages.stream().map(decoder).toList();
            ReflectionUtils.invokeMethod(invocable, bean, isBatch ? payloads : payloads.get(0));
        });
    }

    private Inbox withShard(Inbox base, Class<?> type, Method method, String shard, Function<ReceivedMessage, Object> decoder) {
        var dataSource = inbox.database().dataSource();
        var declared = ShardRouters.declaredShard(type, method, dataSource);
        if (!shard.isEmpty()) {
            Assert.state(declared == null, "remove either @DS or the attribute shard from " + method);
            return base.withShard(expression(shard, decoder));
        }
        // Otherwise every message would become a dead letter.
        Assert.state(ShardRouters.ADAPTER == null || ShardRouters.ADAPTER.countShards(new JdbcTemplate(dataSource)) == 1,
                "the shard is unknown: set the attribute shard of the @InboxListener " + method);
        return declared == null ? base : base.withShard(message -> declared);
    }

    private Function<ReceivedMessage, String> expression(String text, Function<ReceivedMessage, Object> decoder) {
        var expression = MessageExpression.parse(beans.resolveEmbeddedValue(text), beans);
        return message -> expression.evaluate(decoder.apply(message), message);
    }

    private Function<ReceivedMessage, Object> decoder(Method method, boolean isBatch) {
        var parameter = ResolvableType.forMethodParameter(method, 0);
        Assert.state(!isBatch || (parameter.toClass() == List.class && parameter.resolveGeneric(0) != null),
                "with batchSize, the parameter must be a List of the messages' type: " + method);
        var type = isBatch ? parameter.getGeneric(0).getType() : method.getGenericParameterTypes()[0];
        if (RAW_ARGUMENTS.containsKey(type)) {
            return RAW_ARGUMENTS.get(type);
        }
        // Otherwise every message would become a dead letter.
        Assert.state(!(codec instanceof JsonCodecs.Missing), "no JSON mapper reads the parameter of " + method + ": " + JsonCodecs.ADVICE);
        return message -> {
            try {
                return codec.decode(message.body(), type);
            } catch (RuntimeException cause) {
                throw new CheckbackException("cannot read the body as the parameter of " + method, cause);
            }
        };
    }

    private Map<Method, InboxListener> listenersOf(String beanName) {
        var type = ScopedProxyUtils.isScopedTarget(beanName) ? null : AutoProxyUtils.determineTargetClass(beans, beanName);
        if (type == null || !AnnotationUtils.isCandidateClass(type, InboxListener.class)) {
            return Map.of();
        }
        MetadataLookup<InboxListener> lookup = it -> AnnotatedElementUtils.findMergedAnnotation(it, InboxListener.class);
        return MethodIntrospector.selectMethods(type, lookup);
    }
}
