#!/usr/bin/env bash
# Spring Framework 6.2.11: a transaction commits if a beforeCommit callback throws UnexpectedRollbackException.
#
# One would expect any exception from beforeCommit to cause a rollback. For a TransactionException, Spring neither commits nor
# rolls back. It then restores the connection's autocommit mode, which commits. The caller is told of a rollback.
#
# Seen on 2026-12-28, with DataSourceTransactionManager and H2:
#   IllegalStateException leaves 0 rows
#   UnexpectedRollbackException leaves 1 rows
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

cat >pom.xml <<'POM'
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.springframework</groupId><artifactId>spring-jdbc</artifactId><version>6.2.11</version></dependency>
    <dependency><groupId>com.h2database</groupId><artifactId>h2</artifactId><version>2.3.232</version></dependency>
  </dependencies>
</project>
POM

cat >Finding.java <<'JAVA'
import java.util.List;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

public class Finding {
    public static void main(String[] arguments) {
        var database = new DriverManagerDataSource("jdbc:h2:mem:finding;DB_CLOSE_DELAY=-1");
        var jdbc = new JdbcTemplate(database);
        jdbc.execute("CREATE TABLE orders (id INT)");
        for (var failure : List.of(new IllegalStateException(), new UnexpectedRollbackException("no"))) {
            try {
                new TransactionTemplate(new DataSourceTransactionManager(database)).executeWithoutResult(status -> {
                    jdbc.update("INSERT INTO orders VALUES (1)");
                    TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                        public void beforeCommit(boolean readOnly) {
                            throw failure;
                        }
                    });
                });
            } catch (RuntimeException thrown) {
                System.out.println(thrown.getClass().getSimpleName() + " leaves " + jdbc.update("DELETE FROM orders") + " rows");
            }
        }
    }
}
JAVA

mvn --quiet --batch-mode -Dstyle.color=never \
    org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies -DoutputDirectory=lib
java -cp 'lib/*' Finding.java | tee seen
grep -q '^UnexpectedRollbackException leaves 1 rows$' seen || {
    echo "the behaviour changed" >&2
    exit 1
}
