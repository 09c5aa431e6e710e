//! Work that outlasts the request that started it. One run goes on at a time, and everybody sees the progress of the latest one.

use anyhow::Result;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

#[derive(Clone, Debug)]
pub(super) struct BackgroundJob<T>(watch::Sender<JobStatus<T>>);

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Job_of_{T}")]
pub(super) struct JobStatus<T> {
    state: JobState,
    /// Why the run failed.
    error: Option<String>,
    progress: T,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum JobState {
    Idle,
    Running,
    Done,
    Failed,
}

#[derive(Debug, thiserror::Error)]
#[error("the previous run is still in progress: try again when it is over")]
pub(super) struct JobRunningError;

impl<T: Clone + Send + Sync + 'static> BackgroundJob<T> {
    pub(super) fn idle(progress: T) -> Self {
        Self(watch::Sender::new(JobStatus { state: JobState::Idle, error: None, progress }))
    }

    pub(super) fn status(&self) -> JobStatus<T> {
        self.0.borrow().clone()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut T)) {
        self.0.send_modify(|status| change(&mut status.progress));
    }

    /// Begins a run with this progress. `stop` cuts it off.
    pub(super) fn start(
        &self,
        progress: T,
        stop: CancellationToken,
        work: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<JobStatus<T>, JobRunningError> {
        let has_started = self.0.send_if_modified(|status| {
            let is_free = status.state != JobState::Running;
            if is_free {
                *status = JobStatus { state: JobState::Running, error: None, progress };
            }
            is_free
        });
        if !has_started {
            return Err(JobRunningError);
        }
        let job = self.clone();
        let working = mq_process::catch_async(work);
        let ending = async move { job.end(working.await.unwrap_or_else(|panic| Err(panic.into()))) };
        mq_process::spawn(stop.run_until_cancelled_owned(ending));
        Ok(self.status())
    }

    fn end(&self, outcome: Result<()>) {
        self.0.send_modify(|status| {
            status.state = if outcome.is_ok() { JobState::Done } else { JobState::Failed };
            status.error = outcome.err().map(|error| format!("{error:#}"));
        });
    }
}
