package io.checkback.spring;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.Statement;
import java.util.function.BooleanSupplier;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.ConnectionProxy;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The inbox's connection as a handler sees it. It rejects a commit, which would store the inbox row with a part of the
 * effect. Another JDBC transaction manager of the same DataSource joins its transaction instead of committing it.
 *
 * <p>It also rejects a write whose routing key leads to another database, because Spring would run it in this one. Such a
 * read is allowed, since its key often names a replica.
 */
final class HandlerConnection extends ConnectionHolder {
    /** Matches the start of a statement, after its comments. */
    private static final Pattern WRITE = Pattern.compile(
            "(?is)(\\s++|\\{|/\\*.*?\\*/|--[^\\n]*)*+"
                    + "(with\\b.*?[()]\\s*(?!replace))?(insert|update|delete|replace|merge|call)\\b");

    private final BooleanSupplier isRerouted;
    private boolean isHandlerRunning = true;
    private CheckbackException rejection;

    private HandlerConnection(ConnectionHolder original, DataSource dataSource) {
        super(original.getConnection(), true);
        isRerouted = RoutingKey.watch(dataSource);
        var target = original.getConnection();
        setConnection((Connection) Proxy.newProxyInstance(ConnectionProxy.class.getClassLoader(),
                new Class<?>[] {ConnectionProxy.class}, (proxy, method, arguments) -> switch (method.getName()) {
                    case "getTargetConnection" -> target;
                    case "equals" -> proxy == arguments[0];
                    // MyBatis closes this proxy before the commit, because Spring no longer recognises it then.
                    case "close" -> null;
                    case "createStatement" -> guard(Statement.class, forward(target, method, arguments),
                            call -> isWrite(call.getArguments()));
                    default -> forward(target, method, arguments);
                }));
        setSynchronizedWithTransaction(original.isSynchronizedWithTransaction());
        if (original.hasTimeout()) {
            setTimeoutInMillis(original.getTimeToLiveInMillis());
        }
    }

    /** Runs the handler in the current transaction. Throws if that must not commit, whatever the handler has caught. */
    static void run(Database database, Runnable handler) {
        var original = (ConnectionHolder) TransactionSynchronizationManager.getResource(database.dataSource());
        var guarded = new HandlerConnection(original, database.dataSource());
        if (database.jpa() != null) {
            database.jpa().beforeCommit(guarded::rejectEnd);
        }
        rebind(database, guarded);
        try {
            handler.run();
        } finally {
            guarded.isHandlerRunning = false;
            rebind(database, original);
        }
        if (guarded.rejection != null) {
            throw guarded.rejection;
        }
        if (guarded.isRollbackOnly()) {
            throw new CheckbackException("the handler returned, but its transaction was marked as rollback-only");
        }
    }

    /** Returns the target, or a proxy that rejects its writes if the routing key now leads to another database. */
    <T> T guard(Class<T> type, Object target, Predicate<MethodInvocation> isWrite) {
        if (!isRerouted.getAsBoolean()) {
            return type.cast(target);
        }
        MethodInterceptor check = call -> {
            if (isWrite.test(call)) {
                rejectIfRerouted();
            }
            return call.proceed();
        };
        var factory = new ProxyFactory(type, check);
        factory.setTarget(target);
        return type.cast(factory.getProxy(HandlerConnection.class.getClassLoader()));
    }

    private static boolean isWrite(Object[] arguments) {
        return arguments.length > 0 && arguments[0] instanceof String sql && WRITE.matcher(sql).lookingAt();
    }

    private static void rebind(Database database, ConnectionHolder holder) {
        TransactionSynchronizationManager.unbindResource(database.dataSource());
        TransactionSynchronizationManager.bindResource(database.dataSource(), holder);
    }

    private Object forward(Connection target, Method method, Object[] arguments) throws Throwable {
        boolean endsTransaction = switch (method.getName()) {
            case "commit", "rollback" -> arguments == null;
            case "setAutoCommit" -> (Boolean) arguments[0];
            default -> false;
        };
        if (endsTransaction) {
            rejectEnd();
        } else if (method.getName().startsWith("prepare") && isWrite(arguments)) {
            rejectIfRerouted();
        }
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException failure) {
            throw failure.getCause();
        }
    }

    private void rejectIfRerouted() {
        if (isHandlerRunning && isRerouted.getAsBoolean()) {
            rejection = new CheckbackException("the handler writes with the @DS or routing key of another database than its"
                    + " transaction's: choose the database with the attribute shard of @InboxListener, or Inbox.onShard");
            throw rejection;
        }
    }

    private void rejectEnd() {
        if (isHandlerRunning) {
            rejection = new CheckbackException(
                    "a handler must not end the inbox's transaction: return to commit, or throw to roll back");
            throw rejection;
        }
    }
}
