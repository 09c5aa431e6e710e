//! Reads the last hour of rates and lag from Checkback's brokers, and adds up their samples.

use mq_client::ClientError;
use mq_protocol::body::{HistorySample, HistorySubject, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;

use crate::{Admin, Master};

impl Admin {
    /// Returns the sum of all masters that have the subject, oldest first. A time is left out unless each of them has a
    /// sample for it. Apache's brokers reject the request.
    pub async fn history(&self, subject: &HistorySubject) -> Result<Vec<HistorySample>, ClientError> {
        let command = command(subject);
        let unknown = [response::TOPIC_NOT_EXIST, response::SUBSCRIPTION_GROUP_NOT_EXIST];
        let histories = self.read_all::<Vec<HistorySample>>(&command, &unknown).await?;
        Ok(histories.into_iter().map(|(_, samples)| samples).reduce(add).unwrap_or_default())
    }

    /// Returns the history of one broker, oldest first.
    pub async fn broker_history(&self, master: &Master) -> Result<Vec<HistorySample>, ClientError> {
        self.read(master, command(&HistorySubject::broker())).await
    }
}

fn command(subject: &HistorySubject) -> Command {
    Command::request(request::GET_HISTORY).with_body(to_json(subject))
}

fn add(mut sums: Vec<HistorySample>, more: Vec<HistorySample>) -> Vec<HistorySample> {
    sums.retain_mut(|sum| {
        let Some(sample) = more.iter().find(|sample| sample.at == sum.at) else { return false };
        sum.in_per_second += sample.in_per_second;
        sum.out_per_second += sample.out_per_second;
        sum.lag += sample.lag;
        true
    });
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_has_only_the_times_that_both_brokers_have() {
        let sample = |at: i64, lag: u64| HistorySample { at, in_per_second: lag as f64, out_per_second: 0.0, lag };
        assert_eq!(add(vec![sample(1, 1), sample(2, 2)], vec![sample(2, 5), sample(3, 1)]), [sample(2, 7)]);
    }
}
