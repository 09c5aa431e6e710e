package io.checkback.spring;

import org.apache.rocketmq.common.message.MessageExt;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.context.expression.BeanFactoryResolver;
import org.springframework.expression.Expression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.expression.spel.support.StandardEvaluationContext;

/** Evaluates {@link InboxListener#shard}. */
record ShardExpression(Expression expression, BeanFactory beans) {
    /** The names that the expression can use. */
    public record Root(Object payload, MessageExt message) {}

    static ShardExpression parse(String text, BeanFactory beans) {
        return new ShardExpression(new SpelExpressionParser().parseExpression(text), beans);
    }

    String shardOf(Object payload, MessageExt message) {
        var context = new StandardEvaluationContext(new Root(payload, message));
        context.setBeanResolver(new BeanFactoryResolver(beans));
        return expression.getValue(context, String.class);
    }
}
