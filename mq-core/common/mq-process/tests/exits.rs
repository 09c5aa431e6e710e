//! Runs each case in a child process, and compares its exit status.

use std::pin::pin;
use std::process::Command;
use std::task::{Context, Waker};

use mq_process::{EXIT_STATUS, Supervisor, catch, catch_async, exit_on_panic};

const CASE: &str = "PANIC_CASE";

fn fail() {
    panic!("a bug");
}

fn poll_once(future: impl Future) {
    let _ = pin!(future).poll(&mut Context::from_waker(Waker::noop()));
}

/// Plays a case on a background thread whose panic nobody looks at.
fn play(case: &str) {
    let guard = case.starts_with("program").then(exit_on_panic);
    let work: fn() = match case {
        "program: request" => || assert!(catch(fail).is_err()),
        "program: async request" => || poll_once(catch_async(async { fail() })),
        "program: thread after a request" => || catch(fail).unwrap_or_else(|_| fail()),
        "program: supervised task" | "library: supervised task" => {
            || poll_once(Supervisor::default().supervise("the task", async { fail() }))
        }
        _ => fail,
    };
    let _guard = guard.filter(|_| case != "program: shutdown");
    let _ = std::thread::spawn(work).join();
}

#[test]
fn only_a_panic_in_the_background_ends_the_process() {
    if let Ok(case) = std::env::var(CASE) {
        return play(&case);
    }
    for (case, status) in [
        ("program: thread", EXIT_STATUS),
        ("program: request", 0),
        ("program: async request", 0),
        ("program: thread after a request", EXIT_STATUS),
        ("program: shutdown", 0),
        ("program: supervised task", EXIT_STATUS),
        ("library: supervised task", 0),
        ("library: thread of the application", 0),
    ] {
        let program = std::env::current_exe().expect("the test knows its program");
        let output = Command::new(program).env(CASE, case).output().expect("the child starts");
        assert_eq!(output.status.code(), Some(status), "{case}: {output:?}");
    }
}
