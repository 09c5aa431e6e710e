package io.checkback.spring;

import io.micrometer.core.instrument.MeterRegistry;
import java.util.Locale;
import java.util.Optional;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Lazy;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.function.SingletonSupplier;

/** Creates the starter's beans for the primary transaction manager. An application's own beans replace them. */
@AutoConfiguration
@EnableConfigurationProperties(CheckbackProperties.class)
public class CheckbackAutoConfiguration {
    @Bean
    @ConditionalOnMissingBean
    PayloadCodec checkbackPayloadCodec(BeanFactory beans) {
        return JsonCodecs.find(beans);
    }

    @Bean
    @ConditionalOnMissingBean
    TracePropagation checkbackTracePropagation(BeanFactory beans) {
        boolean hasMicrometer = ClassUtils.isPresent("io.micrometer.tracing.Tracer", getClass().getClassLoader());
        return hasMicrometer ? MicrometerPropagation.find(beans) : TracePropagation.NONE;
    }

    @Bean
    @ConditionalOnMissingBean
    InboxConsumerFactory checkbackConsumerFactory(
            CheckbackProperties properties, TracePropagation tracing, ObjectProvider<DeliveryObserver> observers) {
        return new InboxConsumerFactory(properties, tracing, observers.orderedStream().toList());
    }

    /** This bean and the inbox are lazy, because a service with only an {@link AtLeastOnceListener} may have no database. */
    @Bean
    @Lazy
    @ConditionalOnMissingBean
    Checkback checkback(CheckbackProperties properties, PlatformTransactionManager transactions,
            PayloadCodec codec, TracePropagation tracing) {
        return new Checkback(properties.group(), transactions, codec, tracing);
    }

    @Bean
    @Lazy
    @ConditionalOnMissingBean
    Inbox checkbackInbox(PlatformTransactionManager transactions, ObjectProvider<ShardRouter> router) {
        return new Inbox(transactions, router.getIfAvailable());
    }

    @Bean
    @ConditionalOnMissingBean(TestOutbox.class)
    InboxConsumers checkbackInboxConsumers(
            ConfigurableListableBeanFactory beans, InboxConsumerFactory factory, ObjectProvider<Inbox> inbox, PayloadCodec codec) {
        return new InboxConsumers(beans, factory, () -> inbox.getObject(), codec);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterRegistry.class)
    static class Metrics {
        @Bean
        DeliveryObserver checkbackMetrics(ObjectProvider<MeterRegistry> registries) {
            var registry = SingletonSupplier.of(() -> Optional.ofNullable(registries.getIfUnique()));
            return (group, message, outcome, duration) -> registry.obtain().ifPresent(it -> it
                    .timer("checkback.consume", "group", group, "topic", message.topic(), "outcome", outcome.name().toLowerCase(Locale.ROOT))
                    .record(duration));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
    @ConditionalOnProperty(name = "management.health.checkback.enabled", matchIfMissing = true)
    static class Boot3Health {
        @Bean
        org.springframework.boot.actuate.health.HealthIndicator checkbackHealthIndicator(InboxConsumerFactory factory) {
            return () -> {
                var problems = factory.problems();
                var status = problems.isEmpty() ? "UP" : "DOWN";
                return org.springframework.boot.actuate.health.Health.status(status).withDetails(problems).build();
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
    @ConditionalOnProperty(name = "management.health.checkback.enabled", matchIfMissing = true)
    static class Boot4Health {
        @Bean
        org.springframework.boot.health.contributor.HealthIndicator checkbackHealthContributor(InboxConsumerFactory factory) {
            return () -> {
                var problems = factory.problems();
                var status = problems.isEmpty() ? "UP" : "DOWN";
                return org.springframework.boot.health.contributor.Health.status(status).withDetails(problems).build();
            };
        }
    }
}
