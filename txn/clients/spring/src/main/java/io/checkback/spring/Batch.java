package io.checkback.spring;

import java.util.List;

/** The tasks that share a transaction or a call of the handler, and the runs from whose fronts they were taken. */
record Batch(List<Run> runs, List<Task> tasks) {
    /** Returns null if the tasks need no transaction. */
    InboxDatabase database() {
        return tasks.get(0).database;
    }

    List<InboxRow> rows() {
        return tasks.stream().map(it -> it.row).toList();
    }
}
