//! The workflows of the demo with the whole shop.

use mq_testkit::process::{MqProcess, shop_launcher};
use tokio::process::Command;

mod needs_redis {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs Redis and nginx"]
    async fn workflows_pass_on_our_broker() {
        let directory = tempfile::tempdir().unwrap();
        let mut mq = MqProcess::new(directory.path(), "mappedFileSizeCommitLog=67108864").unwrap();
        mq.start().unwrap();
        let mut up = Command::new(shop_launcher("seckill-demo").unwrap());
        up.args(["up", "--check", "--buyers", "200", "--name-server", &mq.name_server.to_string()]);
        let output = up.kill_on_drop(true).output().await.unwrap();
        let [table, log] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(output.status.success() && table.contains("15 of 15 workflows passed"), "{log}\n{table}");
    }
}
