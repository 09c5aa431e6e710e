use std::time::{Duration, Instant};

use mq_auth::{AuthenticationError, AuthenticationRequest, FailureCause, FailureLimiter, QuotaLimiter, User};
use mq_protocol::body::{Password, Quotas, UserChange};

use crate::{NOW, SECRET, address, users};

const WRONG: Result<(), AuthenticationError> = Err(AuthenticationError::Failed(FailureCause::WrongSignature));

fn user_with(quotas: Quotas) -> User {
    let mut table = users();
    table.change_user(&UserChange { username: "alice".into(), quotas, ..UserChange::default() }, NOW).expect("valid");
    table.get("alice").expect("exists").clone()
}

#[test]
fn guesses_are_limited_to_a_burst_and_one_a_second() {
    let limiter = FailureLimiter::default();
    let start = Instant::now();
    let checked =
        |now| (0..50).filter(|_| limiter.attempt(address("10.0.0.1"), "alice", now, || WRONG) == WRONG).count();
    assert_eq!([checked(start), checked(start + Duration::from_secs(1))], [20, 1]);
    assert_eq!(limiter.attempt(address("10.0.0.2"), "alice", start, || Ok(())), Ok(()));
}

#[test]
fn known_user_passes_while_its_address_is_throttled() {
    let limiter = FailureLimiter::default();
    let now = Instant::now();
    let attempt = |name: &str, outcome| limiter.attempt(address("10.0.0.1"), name, now, || outcome);
    assert_eq!(attempt("alice", Ok(())), Ok(()));
    assert_eq!((0..500).filter(|guess| attempt(&format!("user{guess}"), WRONG) == WRONG).count(), 100);
    assert_eq!(attempt("alice", Ok(())), Ok(()));
}

#[test]
fn replaced_secret_is_rejected_and_uses_up_no_guess() {
    let mut table = users();
    let change =
        UserChange { username: "alice".into(), password: Some(Password("new".into())), ..UserChange::default() };
    table.change_user(&change, NOW).unwrap();
    let limiter = FailureLimiter::default();
    let now = Instant::now();
    let attempt = |password: &str| {
        let request = AuthenticationRequest::password("alice", password).unwrap();
        limiter.attempt(address("10.0.0.1"), "alice", now, || table.authenticate(&request, || NOW).map(|_| ()))
    };
    for _ in 0..500 {
        assert_eq!(attempt(SECRET).map_err(AuthenticationError::cause), Err("replaced_secret"));
    }
    assert_eq!(attempt("new"), Ok(()));
    assert_eq!((0..50).filter(|_| attempt("guess") == WRONG).count(), 20);
}

#[test]
fn message_quota_is_renewed_each_second() {
    let user = user_with(Quotas { messages_per_second: Some(10), ..Quotas::default() });
    let limiter = QuotaLimiter::default();
    let start = Instant::now();
    let admitted = |seconds| {
        (0..50).filter(|_| limiter.admit_send(&user, 1, 1, || start + Duration::from_secs(seconds)).is_ok()).count()
    };
    assert_eq!([0, 1, 60].map(admitted), [10, 10, 10]);
}

#[test]
fn batch_above_the_quota_passes_and_delays_the_next() {
    let user = user_with(Quotas { bytes_per_second: Some(100), ..Quotas::default() });
    let limiter = QuotaLimiter::default();
    let start = Instant::now();
    let admitted = |seconds| limiter.admit_send(&user, 1, 500, || start + Duration::from_secs(seconds)).is_ok();
    assert_eq!([0, 4, 5].map(admitted), [true, false, true]);
}

#[test]
fn closed_connection_frees_its_place() {
    let user = user_with(Quotas { connections: Some(1), ..Quotas::default() });
    let limiter = QuotaLimiter::default();
    let permit = limiter.admit_connection(&user).unwrap();
    assert!(limiter.admit_connection(&user).is_err());
    drop(permit);
    assert!(limiter.admit_connection(&user).is_ok());
}
