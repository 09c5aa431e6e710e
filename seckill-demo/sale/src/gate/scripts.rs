//! The gate's Lua scripts, and how they are called. Each script documents its keys and arguments, and has only keys of one sale.

use std::sync::LazyLock;

use redis::{Cmd, FromRedisValue};

use crate::connection::{CommandError, RedisConnection};

pub(super) static PEEK: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/peek.lua")));
pub(super) static RESERVE: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/reserve.lua")));
pub(super) static CHECK: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/check.lua")));
pub(super) static SETTLE: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/settle.lua")));
pub(super) static STATUS: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/status.lua")));
pub(super) static SET: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/set.lua")));
pub(super) static CLAIM: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/claim.lua")));
pub(super) static LOAD: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/load.lua")));
pub(super) static FINISH: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/finish.lua")));
pub(super) static RELEASE: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/release.lua")));
pub(super) static PROBE: LazyLock<GateScript> = LazyLock::new(|| GateScript::new(include_str!("lua/probe.lua")));

const SHARED: &str = include_str!("lua/shared.lua");

pub(super) struct GateScript {
    text: String,
    hash: String,
}

impl GateScript {
    fn new(body: &str) -> GateScript {
        let text = format!("{SHARED}{body}");
        let hash = redis::Script::new(&text).get_hash().to_owned();
        GateScript { text, hash }
    }

    /// `arguments` adds the number of keys, the keys, and the rest.
    pub(super) async fn run<T: FromRedisValue>(
        &self,
        connection: &RedisConnection,
        arguments: impl Fn(&mut Cmd),
    ) -> Result<T, CommandError> {
        match connection.query(&command("EVALSHA", &self.hash, &arguments)).await {
            // Unlike SCRIPT LOAD, EVAL needs only the shard that has the keys.
            Err(CommandError::NotExecuted(error)) if error.code() == Some("NOSCRIPT") => {}
            result => return result,
        }
        connection.query(&command("EVAL", &self.text, arguments)).await
    }

    /// Runs a script without keys on every shard.
    pub(super) async fn broadcast(&self, connection: &RedisConnection) -> Result<(), CommandError> {
        connection.broadcast(&command("EVAL", &self.text, |call| _ = call.arg(0))).await
    }
}

fn command(name: &str, script: &str, arguments: impl FnOnce(&mut Cmd)) -> Cmd {
    let mut call = redis::cmd(name);
    arguments(call.arg(script));
    call
}
