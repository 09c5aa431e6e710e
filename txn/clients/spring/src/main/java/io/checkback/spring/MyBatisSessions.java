package io.checkback.spring;

import java.util.List;
import org.apache.ibatis.session.ExecutorType;
import org.mybatis.spring.SqlSessionHolder;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** What the starter does with MyBatis's sessions. That library is optional, so no other class may import it. */
final class MyBatisSessions {
    private MyBatisSessions() {}

    /** Sends the statements that a batch executor would otherwise hold until the commit, even across a savepoint. */
    static void flush() {
        for (var resource : List.copyOf(TransactionSynchronizationManager.getResourceMap().values())) {
            if (resource instanceof SqlSessionHolder holder && holder.getExecutorType() == ExecutorType.BATCH) {
                try {
                    holder.getSqlSession().flushStatements();
                } catch (RuntimeException failure) {
                    var translator = holder.getPersistenceExceptionTranslator();
                    throw translator == null ? failure : DataAccessUtils.translateIfNecessary(failure, translator);
                }
            }
        }
    }
}
