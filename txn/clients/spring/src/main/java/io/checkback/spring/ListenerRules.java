package io.checkback.spring;

import static org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils.getQualifierValue;
import static org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils.qualifiedBeanOfType;
import static org.springframework.core.annotation.AnnotatedElementUtils.hasAnnotation;
import static org.springframework.util.StringUtils.hasText;

import java.lang.reflect.AnnotatedElement;
import java.lang.reflect.Method;
import java.util.Set;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.EmbeddedValueResolver;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.core.annotation.MergedAnnotations.SearchStrategy;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.annotation.TransactionManagementConfigurer;
import org.springframework.transaction.interceptor.NoRollbackRuleAttribute;
import org.springframework.transaction.interceptor.RuleBasedTransactionAttribute;
import org.springframework.util.Assert;

/** Rejects a listener that cannot be called, or whose message would be acknowledged without its effect or apart from it. */
record ListenerRules(ConfigurableListableBeanFactory beans, TransactionManager inboxTransactions) {
    private static final Set<Integer> LEAVING_PROPAGATIONS = Set.of(
            TransactionDefinition.PROPAGATION_REQUIRES_NEW,
            TransactionDefinition.PROPAGATION_NOT_SUPPORTED,
            TransactionDefinition.PROPAGATION_NEVER);
    private static final Set<String> RETRY_ANNOTATIONS = Set.of(
            "org.springframework.resilience.annotation.Retryable",
            "org.springframework.retry.annotation.Retryable",
            "io.github.resilience4j.retry.annotation.Retry");

    /** Returns the attributes that the inbox's transaction must have. */
    TransactionDefinition check(Class<?> type, Method method) {
        checkSignature(method, "@InboxListener");
        var rule = "the @InboxListener " + method + " must run in the inbox's transaction: ";
        Assert.state(!isAsync(type, method), rule + "remove @Async");
        Assert.state(!hasRetry(method) && !hasRetry(type),
                rule + "a retry there would keep the writes of the failed try, so remove @Retryable. The consumer retries");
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

    static void checkAtLeastOnce(Class<?> type, Method method) {
        checkSignature(method, "@AtLeastOnceListener");
        Assert.state(!isAsync(type, method),
                "the @AtLeastOnceListener " + method + " must finish before its message is acknowledged: remove @Async");
    }

    private static void checkSignature(Method method, String annotation) {
        Assert.state(method.getParameterCount() == 1 && method.getReturnType() == void.class,
                "an " + annotation + " must have one parameter and return void: " + method);
    }

    private static boolean isAsync(Class<?> type, Method method) {
        return hasAnnotation(method, Async.class) || hasAnnotation(type, Async.class);
    }

    private static boolean hasRetry(AnnotatedElement element) {
        return RETRY_ANNOTATIONS.stream().anyMatch(MergedAnnotations.from(element, SearchStrategy.TYPE_HIERARCHY)::isPresent);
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
