//! What a crash test tells its caller while it runs.

use std::fmt::Display;

use mq_admin::explain::Explanation;

/// An event for the user, who waits minutes for the report. A failed round sends its details here, too.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// A line of text.
    Line(&'a str),
    /// What the broker of a failed round knows about one key.
    Timeline(&'a Explanation),
    /// The failed round has fired timers before their time.
    TimersFired,
}

/// The caller's function that receives the progress.
#[derive(Clone, Copy)]
pub(crate) struct Observer<'a>(pub(crate) &'a dyn Fn(Progress<'_>));

impl Observer<'_> {
    pub(crate) fn notify(self, progress: Progress<'_>) {
        (self.0)(progress);
    }

    pub(crate) fn line(self, line: impl Display) {
        self.notify(Progress::Line(&line.to_string()));
    }
}
