package io.checkback.spring;

/** The inbox cannot commit or confirm its row, which is no fault of the message. Wait and try again. */
public class DatabaseUnavailableException extends CheckbackException {
    private static final long serialVersionUID = 1;

    /** Probably a slow handler of a duplicate locks the row. The next check shows an outage. */
    final boolean isRowLocked;

    DatabaseUnavailableException(String message, Throwable cause) {
        this(message, cause, false);
    }

    DatabaseUnavailableException(String message, Throwable cause, boolean isRowLocked) {
        super(message, cause);
        this.isRowLocked = isRowLocked;
    }
}
