package io.checkback.spring;

import java.lang.annotation.Annotation;
import java.lang.reflect.Method;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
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

/** Finds the methods with {@link InboxListener} or {@link AtLeastOnceListener}, and runs a consumer for each. */
final class InboxConsumers implements SmartLifecycle {
    /** The parameter types that need no codec. */
    private static final Map<Type, Function<ReceivedMessage, Object>> RAW_ARGUMENTS = Map.of(
            ReceivedMessage.class, message -> message,
            byte[].class, ReceivedMessage::body,
            String.class, ReceivedMessage::text);

    private final ConfigurableListableBeanFactory beans;
    private final InboxConsumerFactory factory;
    /** Only an {@link InboxListener} needs a database. */
    private final Supplier<Inbox> inbox;
    private final PayloadCodec codec;
    private final List<InboxConsumer> consumers = new ArrayList<>();

    private record Listener(Method method, ConsumerOptions options, Supplier<InboxConsumer> newConsumer) {}

    InboxConsumers(ConfigurableListableBeanFactory beans, InboxConsumerFactory factory, Supplier<Inbox> inbox, PayloadCodec codec) {
        this.beans = beans;
        this.factory = factory;
        this.inbox = inbox;
        this.codec = codec;
    }

    @Override
    public synchronized void start() {
        try {
            for (var listener : findListeners()) {
                var consumer = listener.newConsumer().get();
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
            listenersOf(name, InboxListener.class)
                    .forEach((method, annotation) -> add(listeners, inboxListener(name, method, annotation)));
            listenersOf(name, AtLeastOnceListener.class)
                    .forEach((method, annotation) -> add(listeners, atLeastOnceListener(name, method, annotation)));
        }
        return listeners;
    }

    private static void add(List<Listener> listeners, Listener listener) {
        for (var other : listeners) {
            if (other.options().group().equals(listener.options().group())) {
                Assert.state(!other.options().topic().equals(listener.options().topic()),
                        other.method() + " has the same group and topic as " + listener.method());
                Assert.state(other.options().ordered() == listener.options().ordered(),
                        "the listeners of a group must agree on ordered: " + listener.method());
            }
        }
        listeners.add(listener);
    }

    private Listener inboxListener(String beanName, Method method, InboxListener annotation) {
        var type = AutoProxyUtils.determineTargetClass(beans, beanName);
        var base = inbox.get();
        var configured = base.withTransaction(new ListenerRules(beans, base.database().transactions()).check(type, method));
        boolean isBatch = annotation.batchSize() != 0;
        var decoder = decoder(method, isBatch);
        if (!annotation.key().isEmpty()) {
            configured = configured.withKey(expression(annotation.key(), decoder));
        }
        var sharded = withShard(configured, type, method, annotation.shard(), decoder);
        var handler = handler(beanName, method, decoder, isBatch);
        var options = new ConsumerOptions(resolve(annotation.group()), resolve(annotation.topic()), resolve(annotation.tags()),
                annotation.ordered(), concurrency(method, annotation.concurrency()), isBatch ? annotation.batchSize() : 1);
        return new Listener(method, options, () -> factory.create(options, sharded, handler));
    }

    private Listener atLeastOnceListener(String beanName, Method method, AtLeastOnceListener annotation) {
        ListenerRules.checkAtLeastOnce(AutoProxyUtils.determineTargetClass(beans, beanName), method);
        boolean isBatch = annotation.batchSize() != 0;
        var handler = handler(beanName, method, decoder(method, isBatch), isBatch);
        var options = new ConsumerOptions(resolve(annotation.group()), resolve(annotation.topic()), resolve(annotation.tags()),
                annotation.ordered(), concurrency(method, annotation.concurrency()), isBatch ? annotation.batchSize() : 1);
        var timeout = Duration.ofSeconds(annotation.timeoutSeconds());
        return new Listener(method, options, () -> factory.createAtLeastOnce(options, timeout, handler));
    }

    private Consumer<List<ReceivedMessage>> handler(
            String beanName, Method method, Function<ReceivedMessage, Object> decoder, boolean isBatch) {
        var bean = beans.getBean(beanName);
        var invocable = AopUtils.selectInvocableMethod(method, bean.getClass());
        ReflectionUtils.makeAccessible(invocable);
        return messages -> {
            var payloads = messages.stream().map(decoder).toList();
            ReflectionUtils.invokeMethod(invocable, bean, isBatch ? payloads : payloads.get(0));
        };
    }

    private int concurrency(Method method, String attribute) {
        var concurrency = resolve(attribute);
        Assert.state(concurrency.matches("\\d{1,9}"), "the concurrency of " + method + " is no number: " + concurrency);
        return Integer.parseInt(concurrency);
    }

    private String resolve(String attribute) {
        return beans.resolveEmbeddedValue(attribute);
    }

    private Inbox withShard(Inbox base, Class<?> type, Method method, String shard, Function<ReceivedMessage, Object> decoder) {
        var dataSource = base.database().dataSource();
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
        var expression = MessageExpression.parse(resolve(text), beans);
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

    private <A extends Annotation> Map<Method, A> listenersOf(String beanName, Class<A> annotation) {
        var type = ScopedProxyUtils.isScopedTarget(beanName) ? null : AutoProxyUtils.determineTargetClass(beans, beanName);
        if (type == null || !AnnotationUtils.isCandidateClass(type, annotation)) {
            return Map.of();
        }
        MetadataLookup<A> lookup = it -> AnnotatedElementUtils.findMergedAnnotation(it, annotation);
        return MethodIntrospector.selectMethods(type, lookup);
    }
}
