package io.checkback.spring;

import java.util.EnumMap;
import java.util.Locale;
import java.util.Map;

/** The names of the inbox's statements, and the parser of their files, which the libraries of all languages share. */
enum InboxStatement {
    ONLY_SCHEMA,
    DEFAULT_ROLE,
    DEFAULT_PATH,
    SCHEMA,
    DURABLE,
    STATUS,
    BEGIN,
    INSERT,
    RETAIN,
    HORIZON,
    GUARD,
    RELEASE,
    END,
    PREFER_INDEX,
    SELECT;

    private static final String NAME_PREFIX = "-- name: ";
    private static final String NONE = "none";

    String nameInFile() {
        return name().toLowerCase(Locale.ROOT);
    }

    /** Fails unless the text names every statement once. Returns the SQL of those that are not {@code none}. */
    static Map<InboxStatement, String> parse(String file, String text) {
        var texts = new EnumMap<InboxStatement, String>(InboxStatement.class);
        InboxStatement current = null;
        for (var line : text.lines().toList()) {
            if (line.startsWith(NAME_PREFIX)) {
                current = named(file, line.substring(NAME_PREFIX.length()));
                if (texts.put(current, "") != null) {
                    throw invalid(file, current.nameInFile(), "appears twice: remove one");
                }
            } else if (!line.isBlank() && !line.strip().startsWith("--")) {
                if (current == null) {
                    throw invalid(file, line, "belongs to no statement: put `-- name: NAME` before it");
                }
                texts.put(current, (texts.get(current) + "\n" + line).strip());
            }
        }
        for (var statement : values()) {
            if (texts.getOrDefault(statement, "").isEmpty()) {
                throw invalid(file, statement.nameInFile(),
                        "is missing or empty: write its SQL, or `none` if this database does not need it");
            }
        }
        texts.values().removeIf(NONE::equals);
        return texts;
    }

    private static InboxStatement named(String file, String name) {
        for (var statement : values()) {
            if (statement.nameInFile().equals(name)) {
                return statement;
            }
        }
        throw invalid(file, name, "is an unknown statement: correct its name");
    }

    private static CheckbackException invalid(String file, String subject, String problem) {
        return new CheckbackException(file + ": `" + subject + "` " + problem);
    }
}
