package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.SimpleDriverDataSource;

/** Which DataSources get several statements in one request. No pool connects. */
class HikariPoolsTest {
    private static final String URL = "jdbc:postgresql:shop";

    @Test
    void poolWithTheUrlOfPgjdbcIsPlain() {
        assertTrue(HikariPools.isPlainPgjdbc(pool(URL)));
    }

    @Test
    void poolWithAWrappingDriverIsNotPlain() {
        assertFalse(HikariPools.isPlainPgjdbc(pool("jdbc:wrap-jdbc:filters=wall:" + URL)));
    }

    @Test
    void poolAroundAnotherDataSourceIsNotPlain() {
        var pool = pool(URL);
        pool.setDataSource(new SimpleDriverDataSource());
        assertFalse(HikariPools.isPlainPgjdbc(pool));
    }

    @Test
    void wrappedPoolIsNotPlain() {
        assertFalse(HikariPools.isPlainPgjdbc(new DelegatingDataSource(pool(URL))));
    }

    private static HikariDataSource pool(String url) {
        var pool = new HikariDataSource();
        pool.setJdbcUrl(url);
        return pool;
    }
}
