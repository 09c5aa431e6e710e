package io.checkback.spring;

import static org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils.getQualifierValue;
import static org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils.qualifiedBeanOfType;
import static org.springframework.core.annotation.AnnotatedElementUtils.hasAnnotation;
import static org.springframework.util.StringUtils.hasText;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.Set;
import javax.sql.DataSource;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.EmbeddedValueResolver;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.annotation.TransactionManagementConfigurer;
import org.springframework.transaction.interceptor.NoRollbackRuleAttribute;
import org.springframework.transaction.interceptor.RuleBasedTransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.Assert;

/** Rejects an {@link InboxListener} that cannot be called, or that would run outside of the inbox's transaction. */
record ListenerRules(ConfigurableListableBeanFactory beans, TransactionManager inboxTransactions) {
    private static final Set<Integer> LEAVING_PROPAGATIONS = Set.of(
            TransactionDefinition.PROPAGATION_REQUIRES_NEW,
            TransactionDefinition.PROPAGATION_NOT_SUPPORTED,
            TransactionDefinition.PROPAGATION_NEVER);

    /** Returns the attributes that the inbox's transaction must have. */
    TransactionDefinition check(Class<?> type, Method method) {
        Assert.state(method.getParameterCount() == 1 && method.getReturnType() == void.class,
                "an @InboxListener must have one parameter and return void: " + method);
        var rule = "the @InboxListener " + method + " must run in the inbox's transaction: ";
        Assert.state(!hasAnnotation(method, Async.class) && !hasAnnotation(type, Async.class), rule + "remove @Async");
        var attributes = new AnnotationTransactionAttributeSource(false);
        attributes.setEmbeddedValueResolver(new EmbeddedValueResolver(beans));
        var transactional = attributes.getTransactionAttribute(method, type);
        if (transactional == null) {
            return TransactionDefinition.withDefaults();
        }
        Assert.state(!LEAVING_PROPAGATIONS.contains(transactional.getPropagationBehavior()),
                rule + "use the propagation REQUIRED");
        Assert.state(transactionManager(type, transactional.getQualifier()) == inboxTransactions,
                rule + "its @Transactional uses another transaction manager than the bean Inbox");
        Assert.state(!transactional.isReadOnly(), rule + "that writes the inbox row, so remove readOnly = true");
        if (transactional instanceof RuleBasedTransactionAttribute rules) {
            Assert.state(rules.getRollbackRules().stream().noneMatch(NoRollbackRuleAttribute.class::isInstance),
                    rule + "any exception rolls that back, so remove noRollbackFor and catch the exception");
        }
        return transactional;
    }

    /** Makes a method fail if a handler calls it with less isolation than it declares. Spring would let it join. */
    void checkCalledMethods(DataSource dataSource) {
        for (var interceptor : beans.getBeansOfType(TransactionInterceptor.class).values()) {
            var attributes = interceptor.getTransactionAttributeSource();
            interceptor.setTransactionAttributeSource((method, type) -> {
                var attribute = attributes.getTransactionAttribute(method, type);
                if (attribute != null && lacksIsolation(dataSource, type, attribute)) {
                    throw new CheckbackException(method + " declares a higher isolation than the inbox's transaction has:"
                            + " set that isolation in a @Transactional on the @InboxListener");
                }
                return attribute;
            });
        }
    }

    private boolean lacksIsolation(DataSource dataSource, Class<?> type, TransactionAttribute attribute) {
        return attribute.getIsolationLevel() != TransactionDefinition.ISOLATION_DEFAULT
                && !LEAVING_PROPAGATIONS.contains(attribute.getPropagationBehavior())
                && TransactionSynchronizationManager.getResource(dataSource) instanceof HandlerConnection
                && transactionManager(type, attribute.getQualifier()) == inboxTransactions
                && new JdbcTemplate(dataSource).execute(Connection::getTransactionIsolation) < attribute.getIsolationLevel();
    }

    /** Finds the transaction manager in the same order as Spring does for {@code @Transactional}. */
    private TransactionManager transactionManager(Class<?> type, String qualifier) {
        if (hasText(qualifier)) {
            return qualifiedBeanOfType(beans, TransactionManager.class, beans.resolveEmbeddedValue(qualifier));
        }
        var classQualifier = getQualifierValue(type);
        try {
            return hasText(classQualifier)
                    ? qualifiedBeanOfType(beans, TransactionManager.class, classQualifier)
                    : defaultTransactionManager();
        } catch (NoSuchBeanDefinitionException unrelatedQualifier) {
            return defaultTransactionManager();
        }
    }

    private TransactionManager defaultTransactionManager() {
        var configurer = beans.getBeanProvider(TransactionManagementConfigurer.class).getIfAvailable();
        return configurer == null
                ? beans.getBean(TransactionManager.class)
                : configurer.annotationDrivenTransactionManager();
    }
}
