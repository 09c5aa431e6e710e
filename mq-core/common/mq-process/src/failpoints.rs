//! Crash points: named places at which a test aborts the process. Without the feature `failpoints`, they do nothing.
//!
//! The variable `FAILPOINTS` arms them in the syntax of the crate `fail`. For example, `txn-after-half=return` aborts at the first
//! visit, and `txn-after-half=5*off->return` at the sixth. `panic` means the same as `return`.

pub use self::points::{arm, is_armed, is_crash_test, visit};

/// The variable that arms crash points.
pub const FAILPOINTS_VARIABLE: &str = "FAILPOINTS";
/// The variable in which `mq crash-test` names a file. The process creates that file, and appends a line with the point's name for
/// each visit.
pub const VISITS_VARIABLE: &str = "CRASH_TEST_VISITS";

/// Aborts the process if this point is armed.
#[inline]
pub fn reach(point: &str) {
    if visit(point) {
        abort(point);
    }
}

/// Aborts the process, and says at which point.
pub fn abort(point: &str) -> ! {
    eprintln!("crash point {point}: aborting");
    std::process::abort();
}

#[cfg(feature = "failpoints")]
mod points {
    use std::fs::File;
    use std::io::Write;
    use std::sync::LazyLock;

    use super::{FAILPOINTS_VARIABLE, VISITS_VARIABLE};

    /// The file of a crash test. The first use also arms the points, so that a service needs no code for it.
    static VISITS: LazyLock<Option<File>> = LazyLock::new(|| {
        arm_from_variable();
        let file = File::options().create(true).append(true).open(std::env::var_os(VISITS_VARIABLE)?);
        file.inspect_err(|error| eprintln!("cannot open the file that {VISITS_VARIABLE} names: {error}")).ok()
    });

    /// Arms the points now. A program needs this only for points that it evaluates without [`visit`], as the store does.
    pub fn arm() {
        LazyLock::force(&VISITS);
    }

    fn arm_from_variable() {
        let settings = std::env::var(FAILPOINTS_VARIABLE).unwrap_or_default();
        for setting in settings.split(';').map(str::trim).filter(|setting| !setting.is_empty()) {
            let (point, actions) = setting.split_once('=').unwrap_or((setting, ""));
            if let Err(error) = fail::cfg(point, actions) {
                eprintln!("{FAILPOINTS_VARIABLE} has the invalid setting {setting:?}: {error}");
            }
        }
    }

    /// Returns true if `mq crash-test` runs this process.
    pub fn is_crash_test() -> bool {
        VISITS.is_some()
    }

    /// Returns true if a visit of this point may abort, wait, or be recorded.
    pub fn is_armed(point: &str) -> bool {
        is_crash_test() || fail::list().iter().any(|(name, _)| name == point)
    }

    /// Visits a point. Returns true if the caller must abort the process.
    pub fn visit(point: &str) -> bool {
        if let Some(mut file) = VISITS.as_ref()
            && let Err(error) = file.write_all(format!("{point}\n").as_bytes())
        {
            eprintln!("cannot record the visit of crash point {point}: {error}");
        }
        let evaluate = || {
            fail::fail_point!(point, |_| true);
            false
        };
        crate::catch(evaluate).unwrap_or(true)
    }
}

#[cfg(not(feature = "failpoints"))]
mod points {
    /// Does nothing, because this build has no crash points.
    #[inline]
    pub const fn arm() {}

    /// Returns false, because this build has no crash points.
    #[inline]
    pub const fn is_crash_test() -> bool {
        false
    }

    /// Returns false, because this build has no crash points.
    #[inline]
    pub const fn is_armed(_point: &str) -> bool {
        false
    }

    /// Returns false, because this build has no crash points.
    #[inline]
    pub const fn visit(_point: &str) -> bool {
        false
    }
}
