package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import org.springframework.core.io.ClassPathResource;
import org.springframework.util.Assert;

/** The inbox's statements for one kind of database. The libraries of all languages share their files. */
enum Dialect {
    POSTGRESQL("postgres.sql"),
    MYSQL("mysql.sql");

    private static final Pattern REPEATED_PART = Pattern.compile("\\{(.*)}");
    private static final Pattern PARAMETER = Pattern.compile("\\$(?!schema\\b)(\\w+)");

    /** A statement with JDBC's placeholders, and the names of one row's parameters. */
    record Sql(String text, List<String> parameters) {
        String in(String quotedSchema) {
            return text.replace("$schema", quotedSchema);
        }
    }

    private record Key(InboxStatement name, int rows) {}

    private final Map<InboxStatement, String> templates;
    /** Has at most one entry of a statement for each size of a batch. */
    private final Map<Key, Sql> statements = new ConcurrentHashMap<>();

    Dialect(String file) {
        try {
            templates = InboxStatement.parse(file, new ClassPathResource(file, Dialect.class).getContentAsString(UTF_8));
        } catch (IOException cause) {
            throw new UncheckedIOException(cause);
        }
    }

    static Dialect of(String product, String version) {
        if (version.contains("ShardingSphere-Proxy")) {
            throw new CheckbackException("ShardingSphere-Proxy hides the shard of a transaction: use ShardingSphere-JDBC");
        }
        return switch (product) {
            case "PostgreSQL" -> POSTGRESQL;
            case "MySQL", "MariaDB" -> MYSQL;
            default -> throw new CheckbackException(product + " is not supported: use PostgreSQL, MySQL or MariaDB");
        };
    }

    /** Fails for a statement that this database does not need. */
    Sql statement(InboxStatement name, int rows) {
        return statements.computeIfAbsent(new Key(name, rows), key -> {
            var template = templates.get(name);
            Assert.state(template != null, () -> this + " does not need the statement " + name.nameInFile());
            var parameters = PARAMETER.matcher(template).results().map(found -> found.group(1)).toList();
            var text = REPEATED_PART.matcher(PARAMETER.matcher(template).replaceAll("?"))
                    .replaceAll(part -> String.join(", ", Collections.nCopies(rows, part.group(1))));
            return new Sql(text, parameters);
        });
    }
}
