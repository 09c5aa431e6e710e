package io.checkback.spring;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.ConnectionProxy;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The inbox's connection as a handler sees it. It rejects a commit, which would store the inbox row with a part of the
 * effect. Another JDBC transaction manager of the same DataSource joins its transaction instead of committing it.
 */
final class HandlerConnection extends ConnectionHolder {
    private boolean isHandlerRunning = true;
    private CheckbackException rejection;

    private HandlerConnection(ConnectionHolder original) {
        super(original.getConnection(), true);
        var target = original.getConnection();
        setConnection((Connection) Proxy.newProxyInstance(ConnectionProxy.class.getClassLoader(),
                new Class<?>[] {ConnectionProxy.class}, (proxy, method, arguments) -> switch (method.getName()) {
                    case "getTargetConnection" -> target;
                    case "equals" -> proxy == arguments[0];
                    // MyBatis closes this proxy before the commit, because Spring no longer recognises it then.
                    case "close" -> null;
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
        var guarded = new HandlerConnection(original);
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
        }
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException failure) {
            throw failure.getCause();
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
