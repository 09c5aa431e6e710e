package io.checkback.spring;

import java.time.Duration;
import java.util.Collections;
import java.util.List;

/** Whether a database is available, and when to check that again. */
final class Outage {
    private static final Duration MIN_PAUSE = Duration.ofSeconds(1);
    private static final Duration MAX_CHECK_PAUSE = Duration.ofSeconds(5);

    private boolean isActive;
    private boolean isChecking;
    private long beganNanos;
    private long endedNanos = System.nanoTime() - MAX_CHECK_PAUSE.toNanos();
    private long nextCheckNanos;

    /** Returns false if the outage is known. */
    synchronized boolean record() {
        if (isActive) {
            return false;
        }
        isActive = true;
        long nowNanos = System.nanoTime();
        // If the check passes although each commit fails, that is still one outage.
        if (nowNanos - endedNanos >= MAX_CHECK_PAUSE.toNanos()) {
            beganNanos = nowNanos;
        }
        nextCheckNanos = nowNanos + MIN_PAUSE.toNanos();
        return true;
    }

    /** Returns zero while the database is available. */
    synchronized Duration duration() {
        return isActive ? Duration.ofNanos(System.nanoTime() - beganNanos) : Duration.ZERO;
    }

    /** Returns a pause that grows with the outage. */
    Duration pause(Duration limit) {
        return Collections.min(List.of(Collections.max(List.of(duration().dividedBy(2), MIN_PAUSE)), limit));
    }

    /** Says whether there is an outage. If a check is due, it runs that in the background, which must call {@link #endCheck}. */
    synchronized boolean lasts(Runnable check) {
        if (isActive && !isChecking && System.nanoTime() - nextCheckNanos > 0) {
            isChecking = true;
            Background.run(check);
        }
        return isActive;
    }

    synchronized void endCheck(boolean hasPassed) {
        isChecking = false;
        isActive = !hasPassed;
        endedNanos = System.nanoTime();
        nextCheckNanos = System.nanoTime() + pause(MAX_CHECK_PAUSE).toNanos();
    }
}
