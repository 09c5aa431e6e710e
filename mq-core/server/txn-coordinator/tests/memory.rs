//! What a pending half message takes of the broker's memory, counted by the allocator: hence a binary of its own, with
//! one test.
#![allow(clippy::unwrap_used, clippy::print_stdout)] // A helper that cannot go on fails its test; the measurement is printed.

use std::time::Duration;

use cap::Cap;
use mq_protocol::fingerprint::MessageContentHash;
use mq_protocol::ids::{LogOffset, UnixMillis};
use txn_coordinator::engine::{EndInput, HalfMetadata, StateMachineInput, TransactionStateMachine};
use txn_coordinator::{
    CheckSettingsAndLimits, HalfOffset, MessagePartNumber, Outcome, OutcomeTable, TransactionKey, Verdict,
};

#[global_allocator]
static ALLOCATOR: Cap<std::alloc::System> = Cap::new(std::alloc::System, usize::MAX);

const HALF_MESSAGES: u64 = 100_000;
/// A million of them are to take 200 MB in the process; this leaves the rest to the allocator and to everything else.
const MAX_BYTES_EACH: usize = 160;
const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

fn half(number: u64) -> HalfMetadata {
    HalfMetadata {
        offset: HalfOffset(number),
        log_offset: LogOffset(number),
        transaction: TransactionKey::new(
            format!("group-{}", number % 10),
            &number.to_string(),
            "T",
            MessageContentHash(0),
        ),
        part: MessagePartNumber::WHOLE,
        stored_at: NOW,
        immunity: Duration::ZERO,
        check_max: None,
        checks: 0,
        order_digest: None,
        client: Some(format!("10.1.1.{}@1#2", number % 100).into()),
    }
}

#[test]
fn pending_half_message_takes_at_most_160_bytes_until_it_ends() {
    let mut engine = TransactionStateMachine::new(
        CheckSettingsAndLimits { max_ended_keys: 100, ..CheckSettingsAndLimits::default() },
        OutcomeTable::default(),
    );
    let step = |engine: &mut TransactionStateMachine, input| engine.step(NOW, input);
    let before = ALLOCATOR.allocated();
    for number in 0..HALF_MESSAGES {
        assert!(step(&mut engine, StateMachineInput::Stored(half(number))).is_empty());
    }
    let each = (ALLOCATOR.allocated() - before) / HALF_MESSAGES as usize;
    println!("bytes of memory for each of {HALF_MESSAGES} pending half messages: {each}");
    assert!(each <= MAX_BYTES_EACH, "{each} bytes for each pending half");
    for number in 0..HALF_MESSAGES {
        let end = EndInput { half: HalfOffset(number), verdict: Verdict::Commit, on_disk: Ok(()) };
        assert_eq!(step(&mut engine, StateMachineInput::End(end)).len(), 1);
        let written = StateMachineInput::Written(
            vec![HalfOffset(number)].into(),
            Some(Outcome::Committed),
            LogOffset(HALF_MESSAGES),
        );
        assert!(step(&mut engine, written).is_empty());
    }
    // What is kept is the room for as many, without their keys.
    let kept = (ALLOCATOR.allocated() - before) / HALF_MESSAGES as usize;
    println!("kept for the next ones: {kept}");
    assert!(engine.pending() == 0 && kept < 90, "{kept} bytes of each half that has ended");
}
