package io.checkback.spring;

import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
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

    // The bean recognises only transactions that begin after its creation, so it is never lazy.
    @Bean
    @Lazy(false)
    @ConditionalOnMissingBean
    @ConditionalOnProperty("checkback.group")
    Checkback checkback(CheckbackProperties properties, PlatformTransactionManager transactions,
            RocketMqClients clients, PayloadCodec codec) {
        return new Checkback(properties.group(), transactions, clients, codec);
    }

    @Bean
    @ConditionalOnMissingBean
    Inbox checkbackInbox(PlatformTransactionManager transactions, ObjectProvider<ShardRouter> router) {
        return new Inbox(transactions, router.getIfAvailable());
    }

    @Bean
    @ConditionalOnMissingBean(CheckbackRecorder.class)
    InboxConsumers checkbackInboxConsumers(
            ConfigurableListableBeanFactory beans, RocketMqClients clients, Inbox inbox, PayloadCodec codec) {
        return new InboxConsumers(beans, clients, inbox, codec);
    }
}
