//! A request is dropped when its client disconnects. Its database connection must be clean for the next request.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use sea_orm::{ConnectionTrait, DbBackend, Statement};
use shop_platform::database;

use crate::support::{DatabaseEngine, EmptyDatabase};

#[tokio::test]
#[ignore = "needs MariaDB and MySQL"]
async fn a_begin_that_is_dropped_at_any_step_leaves_no_transaction_in_the_pool() {
    let empty = EmptyDatabase::new(DatabaseEngine::MariaDb).await;
    let db = empty.connect().await;
    for polls in (1..=10).cycle().take(500) {
        {
            let mut beginning = pin!(database::begin(&db));
            let mut left = polls;
            poll_fn(|context| {
                left -= 1;
                if beginning.as_mut().poll(context).is_ready() || left == 0 { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        }
        // The pool hands out its connections in turn.
        for _ in 0..8 {
            let open = Statement::from_string(DbBackend::MySql, "SELECT 1 FROM DUAL WHERE @@in_transaction");
            assert!(db.query_one_raw(open).await.unwrap().is_none(), "dropped after {polls} polls");
        }
    }
}
