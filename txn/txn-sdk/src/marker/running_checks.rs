//! Lets repeated checkbacks share the one that still runs. The caller supplies the check.
//!
//! A broker asks again whether or not it got a response. On a slow database the repetitions would queue up for connections,
//! until every check times out.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use mq_client::CheckResponse;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// The client's limit on concurrent checks bounds its size.
#[derive(Debug)]
pub(crate) struct RunningChecks<K>(Mutex<BTreeMap<K, Weak<OnceCell<CheckResponse>>>>);

impl<K: Ord> RunningChecks<K> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Returns the response of the running check with this key. Runs `check` if there is none, or if that is cancelled.
    pub(crate) async fn share(&self, key: K, check: impl Future<Output = CheckResponse>) -> CheckResponse {
        let response = {
            let mut running = self.0.lock();
            running.retain(|_, response| response.upgrade().is_some_and(|response| !response.initialized()));
            let response = running.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            running.insert(key, Arc::downgrade(&response));
            response
        };
        *response.get_or_init(|| check).await
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use mq_client::Verdict;

    use super::*;

    #[tokio::test]
    async fn only_a_running_check_of_the_same_key_is_shared() {
        let checks = RunningChecks::new();
        let slow = async {
            tokio::task::yield_now().await;
            CheckResponse::StillOpen
        };
        let commit = CheckResponse::from(Verdict::Commit);
        let responses =
            tokio::join!(biased; checks.share(1, slow), checks.share(1, ready(commit)), checks.share(2, ready(commit)));
        assert_eq!(responses, (CheckResponse::StillOpen, CheckResponse::StillOpen, commit));
        assert_eq!(checks.share(1, ready(commit)).await, commit);
    }
}
