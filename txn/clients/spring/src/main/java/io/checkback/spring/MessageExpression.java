package io.checkback.spring;

import org.springframework.beans.factory.BeanFactory;
import org.springframework.context.expression.BeanFactoryResolver;
import org.springframework.expression.Expression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.expression.spel.support.StandardEvaluationContext;

/** Evaluates {@link InboxListener#shard} or {@link InboxListener#key}. */
record MessageExpression(Expression expression, BeanFactory beans) {
    /** The names that the expression can use. */
    public record Root(Object payload, ReceivedMessage message) {}

    static MessageExpression parse(String text, BeanFactory beans) {
        return new MessageExpression(new SpelExpressionParser().parseExpression(text), beans);
    }

    String evaluate(Object payload, ReceivedMessage message) {
        var context = new StandardEvaluationContext(new Root(payload, message));
        context.setBeanResolver(new BeanFactoryResolver(beans));
        return expression.getValue(context, String.class);
    }
}
