package io.checkback.spring;

import com.fasterxml.jackson.databind.ObjectMapper;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
import org.springframework.transaction.PlatformTransactionManager;

/** Creates the starter's beans for the primary transaction manager. An application's own beans replace them. */
@AutoConfiguration
@EnableConfigurationProperties(CheckbackProperties.class)
public class CheckbackAutoConfiguration {
    @Bean
    @ConditionalOnMissingBean
    RocketMqClients checkbackClients(CheckbackProperties properties) {
        return new RocketMqClients(properties);
    }

    // The bean recognises only transactions that begin after its creation, so it is never lazy.
    @Bean
    @Lazy(false)
    @ConditionalOnMissingBean
    @ConditionalOnProperty("checkback.group")
    Checkback checkback(CheckbackProperties properties, PlatformTransactionManager transactions,
            RocketMqClients clients, ObjectMapper json) {
        return new Checkback(properties.group(), transactions, clients.producer(), json);
    }

    @Bean
    @ConditionalOnMissingBean
    Inbox checkbackInbox(PlatformTransactionManager transactions) {
        return new Inbox(transactions);
    }

    @Bean
    InboxConsumers checkbackInboxConsumers(
            ConfigurableListableBeanFactory beans, RocketMqClients clients, Inbox inbox, ObjectMapper json) {
        return new InboxConsumers(beans, clients, inbox, json);
    }
}
