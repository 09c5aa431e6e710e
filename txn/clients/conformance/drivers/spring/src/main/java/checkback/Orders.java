package checkback;

import jakarta.persistence.EntityManager;
import java.sql.Connection;
import org.apache.ibatis.annotations.Insert;
import org.apache.ibatis.annotations.Mapper;
import org.jooq.DSLContext;
import org.jooq.impl.DSL;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** Writes the table {@code orders} with JDBC. Each subclass uses another framework, as Boot configures it. */
class Orders {
    final PlatformTransactionManager transactions;
    final JdbcTemplate jdbc;

    Orders(PlatformTransactionManager transactions, JdbcTemplate jdbc) {
        this.transactions = transactions;
        this.jdbc = jdbc;
    }

    Orders(ApplicationContext context) {
        this(context.getBean(PlatformTransactionManager.class), context.getBean(JdbcTemplate.class));
    }

    static Orders of(ApplicationContext context) {
        var variant = context.getEnvironment().getActiveProfiles()[0];
        return switch (variant) {
            case "jdbc" -> new Orders(context);
            case "jpa" -> new Jpa(context);
            case "mybatis" -> new MyBatis(context);
            case "jooq" -> new Jooq(context);
            default -> throw new IllegalArgumentException("unknown variant " + variant);
        };
    }

    TransactionTemplate transaction() {
        return new TransactionTemplate(transactions);
    }

    /** The statement may wait for the next flush. */
    void insert(String key) {
        insertAtOnce(key);
    }

    void insertAtOnce(String key) {
        jdbc.update("INSERT INTO orders (order_key) VALUES (?)", key);
    }

    /** Writes and forgets the entities, so that only the database can detect a duplicate. */
    void flush() {}

    /** Runs the work in a savepoint, and rolls that back if the work throws. */
    void nested(Runnable work) {
        var nested = transaction();
        nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        nested.executeWithoutResult(status -> work.run());
    }

    private static final class Jpa extends Orders {
        private final EntityManager entities;

        Jpa(ApplicationContext context) {
            super(context);
            var factory = ((JpaTransactionManager) transactions).getEntityManagerFactory();
            entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
        }

        @Override
        void insert(String key) {
            entities.persist(new Order(key));
        }

        @Override
        void flush() {
            entities.flush();
            entities.clear();
        }

        @Override
        void nested(Runnable work) {
            flush();
            jdbc.execute((Connection connection) -> {
                var savepoint = connection.setSavepoint();
                try {
                    work.run();
                    flush();
                } catch (RuntimeException failure) {
                    entities.clear();
                    connection.rollback(savepoint);
                    throw failure;
                }
                connection.releaseSavepoint(savepoint);
                return null;
            });
        }
    }

    @Mapper
    public interface OrderMapper {
        @Insert("INSERT INTO orders (order_key) VALUES (#{key})")
        void insert(String key);
    }

    private static final class MyBatis extends Orders {
        private final OrderMapper mapper;

        MyBatis(ApplicationContext context) {
            super(context);
            mapper = context.getBean(OrderMapper.class);
        }

        @Override
        void insertAtOnce(String key) {
            mapper.insert(key);
        }
    }

    private static final class Jooq extends Orders {
        private final DSLContext sql;

        Jooq(ApplicationContext context) {
            super(context);
            sql = context.getBean(DSLContext.class);
        }

        @Override
        void insertAtOnce(String key) {
            sql.insertInto(DSL.table("orders"), DSL.field("order_key", String.class)).values(key).execute();
        }

        @Override
        void nested(Runnable work) {
            sql.transaction(configuration -> work.run());
        }
    }
}
