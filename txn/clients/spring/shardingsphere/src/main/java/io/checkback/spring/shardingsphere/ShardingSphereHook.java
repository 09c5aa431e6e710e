package io.checkback.spring.shardingsphere;

import java.util.Collection;
import org.apache.shardingsphere.infra.config.props.ConfigurationProperties;
import org.apache.shardingsphere.infra.executor.audit.SQLAuditor;
import org.apache.shardingsphere.infra.hint.HintManager;
import org.apache.shardingsphere.infra.metadata.database.ShardingSphereDatabase;
import org.apache.shardingsphere.infra.metadata.database.rule.RuleMetaData;
import org.apache.shardingsphere.infra.rewrite.context.SQLRewriteContext;
import org.apache.shardingsphere.infra.rewrite.context.SQLRewriteContextDecorator;
import org.apache.shardingsphere.infra.route.context.RouteContext;
import org.apache.shardingsphere.infra.session.connection.ConnectionContext;
import org.apache.shardingsphere.infra.session.query.QueryContext;
import org.apache.shardingsphere.single.rule.SingleRule;
import org.apache.shardingsphere.sql.parser.statement.core.statement.SQLStatement;
import org.apache.shardingsphere.sql.parser.statement.core.statement.dal.DALStatement;
import org.apache.shardingsphere.sql.parser.statement.core.statement.dml.SelectStatement;
import org.apache.shardingsphere.sql.parser.statement.core.statement.tcl.TCLStatement;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Reports each write to {@link ShardWrites} before it runs. ShardingSphere loads this class as a service, and calls it in
 * the statement's thread. Applications do not use it.
 */
public final class ShardingSphereHook implements SQLRewriteContextDecorator<SingleRule>, SQLAuditor<SingleRule> {
    /** The only supported version of ShardingSphere, whose extension points change even between patch releases. */
    static final String VERSION = "5.5.2";
    /** An arbitrary, unusual number, because ShardingSphere rejects two services with the same order. */
    private static final int ORDER = 735_552;

    @Override
    public void decorate(SingleRule rule, ConfigurationProperties properties, SQLRewriteContext sql, RouteContext route) {
        if (isWrite(sql.getSqlStatementContext().getSqlStatement())) {
            report(sql.getConnectionContext(), sql.getDatabase(), route.getActualDataSourceNames());
        }
    }

    /** Reports the writes with the hint SKIP_SQL_REWRITE, which do not reach {@link #decorate}. */
    @Override
    public void audit(QueryContext query, RuleMetaData rules, ShardingSphereDatabase database, SingleRule rule) {
        var hints = query.getHintValueContext();
        if (hints.isSkipSQLRewrite() && isWrite(query.getSqlStatementContext().getSqlStatement())) {
            var shard = HintManager.getDataSourceName().or(hints::findHintDataSourceName);
            report(query.getConnectionContext(), database, shard.stream().toList());
        }
    }

    @Override
    public int getOrder() {
        return ORDER;
    }

    /**
     * Attaches the hook to SingleRule, which every logical database has. On an unsupported version of ShardingSphere it
     * returns null, which matches no rule and so disables the hook.
     */
    @Override
    public Class<SingleRule> getTypeClass() {
        return VERSION.equals(SQLRewriteContext.class.getPackage().getImplementationVersion()) ? SingleRule.class : null;
    }

    private static boolean isWrite(SQLStatement sql) {
        return !(sql instanceof SelectStatement || sql instanceof DALStatement || sql instanceof TCLStatement);
    }

    /** A write without a known route counts as a write to all shards. */
    private static void report(ConnectionContext connection, ShardingSphereDatabase database, Collection<String> route) {
        // In a pool without autocommit, ShardingSphere does not notice a transaction that begins with a batch.
        if (connection.getTransactionContext().isInTransaction()
                || TransactionSynchronizationManager.isActualTransactionActive()) {
            var names = route.isEmpty() ? database.getResourceMetaData().getStorageUnits().keySet() : route;
            var writes = ShardWrites.of(connection);
            names.forEach(name -> writes.add(new ShardWrites.Shard(database.getName(), name)));
        }
    }
}
