//! Reads the last hour of rates and lag from Checkback's brokers, and adds up their samples.

use mq_client::ClientError;
use mq_protocol::body::{TimeSeriesSample, TimeSeriesSubject, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;

use crate::{Admin, Master};

impl Admin {
    /// Returns the sum of all masters that have the subject, oldest first. A time is left out unless each of them has a
    /// sample for it. Apache's brokers reject the request.
    pub async fn time_series(&self, subject: &TimeSeriesSubject) -> Result<Vec<TimeSeriesSample>, ClientError> {
        let command = command(subject);
        let unknown = [response::TOPIC_NOT_EXIST, response::SUBSCRIPTION_GROUP_NOT_EXIST];
        let by_master = self.read_all::<Vec<TimeSeriesSample>>(&command, &unknown).await?;
        Ok(by_master.into_iter().map(|(_, samples)| samples).reduce(add).unwrap_or_default())
    }

    /// Returns the time series of one broker, oldest first.
    pub async fn broker_time_series(&self, master: &Master) -> Result<Vec<TimeSeriesSample>, ClientError> {
        self.read(master, command(&TimeSeriesSubject::broker())).await
    }
}

fn command(subject: &TimeSeriesSubject) -> Command {
    Command::request(request::GET_TIME_SERIES).with_body(to_json(subject))
}

fn add(mut sums: Vec<TimeSeriesSample>, more: Vec<TimeSeriesSample>) -> Vec<TimeSeriesSample> {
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
        let sample = |at: i64, lag: u64| TimeSeriesSample { at, in_per_second: lag as f64, out_per_second: 0.0, lag };
        assert_eq!(add(vec![sample(1, 1), sample(2, 2)], vec![sample(2, 5), sample(3, 1)]), [sample(2, 7)]);
    }
}
