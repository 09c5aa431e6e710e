#!/usr/bin/env bash
# ShardingSphere-JDBC 5.5.2: `Connection.getMetaData()` connects to a random shard, unless the connection has used one already. Spring calls it
# before the savepoint of a `PROPAGATION_NESTED` block. So while one shard is down, a transaction that begins with such a block fails by
# chance, although all its statements are for a healthy shard. After one statement on the healthy shard, the same block never fails.
#
# One would expect a transaction to depend only on the shards that its statements are routed to.
#
# Seen on 2027-01-03 with Spring 6.2.10, two shards of H2 2.2.224, and 100 transactions for the healthy one. About half of them failed:
#   savepoint first: some fail
#   statement first: none fail
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

cat >pom.xml <<'POM'
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.shardingsphere</groupId><artifactId>shardingsphere-jdbc</artifactId><version>5.5.2</version></dependency>
    <dependency><groupId>org.springframework</groupId><artifactId>spring-jdbc</artifactId><version>6.2.10</version></dependency>
    <dependency><groupId>com.h2database</groupId><artifactId>h2</artifactId><version>2.2.224</version></dependency>
    <dependency><groupId>com.zaxxer</groupId><artifactId>HikariCP</artifactId><version>5.1.0</version></dependency>
  </dependencies>
</project>
POM
mvn --quiet --batch-mode -Dstyle.color=never org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies -DoutputDirectory=lib

cat >Finding.java <<'JAVA'
import com.zaxxer.hikari.HikariDataSource;
import java.util.Map;
import javax.sql.DataSource;
import org.apache.shardingsphere.driver.api.yaml.YamlShardingSphereDataSourceFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.support.TransactionTemplate;

public class Finding {
    static final String RULES = """
        rules:
          - !SHARDING
            tables:
              accounts:
                actualDataNodes: ds_${0..1}.accounts
                databaseStrategy: {standard: {shardingColumn: id, shardingAlgorithmName: by_id}}
            shardingAlgorithms:
              by_id: {type: INLINE, props: {algorithm-expression: "ds_${id % 2}"}}
        """;

    static HikariDataSource shard(String name) {
        var pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:h2:mem:" + name + ";MODE=MySQL;DATABASE_TO_UPPER=false");
        pool.setUsername("sa");
        new JdbcTemplate(pool).execute("CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)");
        return pool;
    }

    public static void main(String[] arguments) throws Exception {
        var down = shard("ds_0");
        Map<String, DataSource> shards = Map.of("ds_0", down, "ds_1", shard("ds_1"));
        var sharded = YamlShardingSphereDataSourceFactory.createDataSource(shards, RULES.getBytes());
        down.close();

        var manager = new JdbcTransactionManager(sharded);
        var nested = new TransactionTemplate(manager);
        nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        Runnable update = () -> new JdbcTemplate(sharded).update("UPDATE accounts SET balance = 0 WHERE id = 1");
        for (String first : new String[] {"savepoint", "statement"}) {
            int failures = 0;
            for (int count = 0; count < 100; count++) {
                try {
                    new TransactionTemplate(manager).executeWithoutResult(outer -> {
                        if (first.equals("statement")) update.run();
                        nested.executeWithoutResult(inner -> update.run());
                    });
                } catch (TransactionException failure) {
                    failures++;
                }
            }
            System.err.println(first + " first: " + failures + " of 100 failed");
            System.out.println("SEEN " + first + " first: " + (failures == 0 ? "none" : failures < 100 ? "some" : "all") + " fail");
        }
        Runtime.getRuntime().halt(0);
    }
}
JAVA
seen=$(java -cp 'lib/*' Finding.java | sed -n 's/^SEEN //p')
echo "$seen"
[ "$seen" = $'savepoint first: some fail\nstatement first: none fail' ] || {
    echo "the behaviour changed" >&2
    exit 1
}
