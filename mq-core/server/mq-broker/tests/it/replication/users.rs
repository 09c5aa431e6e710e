//! A plain slave copies the users of its master.

use super::*;
use crate::users::{add_offline, create_user, delete_user, saved_names};

#[tokio::test]
async fn slave_replaces_its_users_with_those_of_its_master() {
    let [master_env, slave_env] = [(); 2].map(|()| BrokerEnv::new());
    add_offline(master_env.directory.path(), "alice");
    add_offline(slave_env.directory.path(), "stale");
    let master = master(&master_env, "").await;
    let _slave = slave(&slave_env, &master, "").await;
    let has = async |names: &str| {
        eventually("the slave has the master's users", async || saved_names(slave_env.directory.path()) == names).await;
    };
    has("alice").await;
    let mut client = master.connect().await;
    for change in [create_user("bob"), delete_user("alice")] {
        assert_eq!(client.call(change).await.code, response::SUCCESS);
    }
    has("bob").await;
}

/// mqadmin sends a change to masters and slaves in any order, and stops at the first error.
#[tokio::test]
async fn slave_passes_a_change_of_users_to_its_master() {
    let [master_env, slave_env] = [(); 2].map(|()| BrokerEnv::new());
    let master = master(&master_env, "").await;
    let slave = slave(&slave_env, &master, "").await;
    let (mut at_master, mut at_slave) = (master.connect().await, slave.connect().await);
    eventually("the slave knows its master", async || {
        slave.connect().await.call(create_user("alice")).await.code == response::SUCCESS
    })
    .await;
    assert_eq!(saved_names(master_env.directory.path()), "alice");
    assert_eq!(at_master.call(create_user("alice")).await.code, response::SUCCESS);
    let other_secret = create_user("alice").with_body(r#"{"password":"another"}"#);
    assert_eq!(at_slave.call(other_secret).await.code, response::NO_PERMISSION);
}
