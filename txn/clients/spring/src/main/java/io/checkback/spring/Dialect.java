package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.ArrayList;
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

    private static final Pattern PARAMETER = Pattern.compile("\\$(?!schema\\b)(\\w+)");

    /** Names a value of a row. Outside the repeated part, that is the first row. */
    record Placeholder(int row, String name) {}

    /** A statement with JDBC's placeholders. */
    record Sql(String text, List<Placeholder> placeholders) {}

    private record Key(InboxStatement name, int rows, String schema, String next) {}

    private final Map<InboxStatement, String> templates;
    /** Has a few entries for each schema and size of a batch. */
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

    /** Returns a statement that has no parameters and no schema. Fails if this database does not need it. */
    String text(InboxStatement name) {
        var template = templates.get(name);
        Assert.state(template != null, () -> this + " does not need the statement " + name.nameInFile());
        return template;
    }

    /** The schema is quoted. {@code next} is null, or a statement without parameters that follows in the same request. */
    Sql statement(InboxStatement name, int rows, String schema, String next) {
        return statements.computeIfAbsent(new Key(name, rows, schema, next), this::expand);
    }

    private Sql expand(Key key) {
        var parts = text(key.name()).split("[{}]", -1);
        var placeholders = new ArrayList<Placeholder>();
        var sql = new StringBuilder(withPlaceholders(parts[0], 0, placeholders));
        if (parts.length > 1) {
            for (int row = 0; row < key.rows(); row++) {
                sql.append(row == 0 ? "" : ", ").append(withPlaceholders(parts[1], row, placeholders));
            }
            sql.append(withPlaceholders(parts[2], 0, placeholders));
        }
        if (key.next() != null) {
            sql.append("; ").append(key.next());
        }
        // The schema comes last, because its name may look like a parameter.
        return new Sql(sql.toString().replace("$schema", key.schema()), List.copyOf(placeholders));
    }

    private static String withPlaceholders(String part, int row, List<Placeholder> placeholders) {
        return PARAMETER.matcher(part).replaceAll(found -> {
            placeholders.add(new Placeholder(row, found.group(1)));
            return "?";
        });
    }
}
