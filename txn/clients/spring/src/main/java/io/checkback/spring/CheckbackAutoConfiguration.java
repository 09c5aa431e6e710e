package io.checkback.spring;

import io.micrometer.core.instrument.binder.MeterBinder;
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
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.ClassUtils;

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
    RocketMqClients checkbackClients(CheckbackProperties properties, TracePropagation tracing) {
        return new RocketMqClients(properties, tracing);
    }

    @Bean
    @ConditionalOnMissingBean
    Checkback checkback(CheckbackProperties properties, PlatformTransactionManager transactions,
            PayloadCodec codec, TracePropagation tracing) {
        return new Checkback(properties.group(), transactions, codec, tracing);
    }

    @Bean
    @ConditionalOnMissingBean
    Inbox checkbackInbox(PlatformTransactionManager transactions, ObjectProvider<ShardRouter> router) {
        return new Inbox(transactions, router.getIfAvailable());
    }

    @Bean
    @ConditionalOnMissingBean(TestOutbox.class)
    InboxConsumers checkbackInboxConsumers(
            ConfigurableListableBeanFactory beans, RocketMqClients clients, Inbox inbox, PayloadCodec codec) {
        return new InboxConsumers(beans, clients, inbox, codec);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterBinder.class)
    static class Metrics {
        @Bean
        MeterBinder checkbackMetrics(RocketMqClients clients) {
            return registry -> {
                clients.timers = (name, duration, tags) -> registry.timer(name, tags).record(duration);
                registry.gauge("checkback.consumer.stuck.queues", clients, RocketMqClients::stuckQueues);
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
    @ConditionalOnProperty(name = "management.health.checkback.enabled", matchIfMissing = true)
    static class Boot3Health {
        @Bean
        org.springframework.boot.actuate.health.HealthIndicator checkbackHealthIndicator(RocketMqClients clients) {
            return () -> {
                var problems = clients.problems();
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
        org.springframework.boot.health.contributor.HealthIndicator checkbackHealthContributor(RocketMqClients clients) {
            return () -> {
                var problems = clients.problems();
                var status = problems.isEmpty() ? "UP" : "DOWN";
                return org.springframework.boot.health.contributor.Health.status(status).withDetails(problems).build();
            };
        }
    }
}
