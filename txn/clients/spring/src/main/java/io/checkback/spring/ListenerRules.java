package io.checkback.spring;

import static org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils.getQualifierValue;
import static org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils.qualifiedBeanOfType;
import static org.springframework.core.annotation.AnnotatedElementUtils.hasAnnotation;
import static org.springframework.util.StringUtils.hasText;

import java.lang.reflect.Method;
import java.util.Set;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.annotation.TransactionManagementConfigurer;
import org.springframework.util.Assert;

/** Rejects an {@link InboxListener} that cannot be called, or that would run outside of the inbox's transaction. */
record ListenerRules(ConfigurableListableBeanFactory beans, TransactionManager inboxTransactions) {
    private static final Set<Integer> LEAVING_PROPAGATIONS = Set.of(
            TransactionDefinition.PROPAGATION_REQUIRES_NEW,
            TransactionDefinition.PROPAGATION_NOT_SUPPORTED,
            TransactionDefinition.PROPAGATION_NEVER);

    void check(Class<?> type, Method method) {
        Assert.state(method.getParameterCount() == 1 && method.getReturnType() == void.class,
                "an @InboxListener must have one parameter and return void: " + method);
        var rule = "the @InboxListener " + method + " must run in the inbox's transaction: ";
        Assert.state(!hasAnnotation(method, Async.class) && !hasAnnotation(type, Async.class), rule + "remove @Async");
        var transactional = new AnnotationTransactionAttributeSource(false).getTransactionAttribute(method, type);
        if (transactional != null) {
            Assert.state(!LEAVING_PROPAGATIONS.contains(transactional.getPropagationBehavior()),
                    rule + "use the propagation REQUIRED");
            Assert.state(transactionManager(type, transactional.getQualifier()) == inboxTransactions,
                    rule + "its @Transactional uses another transaction manager than the bean Inbox");
        }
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
