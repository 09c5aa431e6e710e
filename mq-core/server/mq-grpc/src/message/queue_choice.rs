//! Chooses the queue of a message group or a lite topic as Apache's proxy does. So they keep their queue, and with it
//! their order, when a store moves between the two brokers.

use mq_grpc_api::v2::MessageType;
use mq_protocol::body::TopicConfig;
use mq_protocol::java::string_hash;

use super::message_type::declared_type;
use super::validation::ValidMessage;

/// Returns `None` if any queue will do. The service layer chooses the queue of a priority.
pub(super) fn queue_of(message: &ValidMessage<'_>, topic: &TopicConfig) -> Option<u32> {
    let order_key =
        [message.system.message_group(), message.system.lite_topic()].into_iter().find(|key| !key.is_empty());
    match order_key {
        Some(key) => Some(consistent_hash(string_hash(key).into(), topic.write_queue_nums)),
        // A message without a priority has the lowest.
        None => (declared_type(topic) == Some(MessageType::Priority)).then_some(0),
    }
}

/// The jump consistent hash of Lamping and Veach, with the results of Guava's `Hashing.consistentHash`.
fn consistent_hash(key: i64, buckets: u32) -> u32 {
    const MULTIPLIER: u64 = 2_862_933_555_777_941_757;
    const TWO_TO_31: f64 = 2_147_483_648.0;
    let mut state = key.cast_unsigned();
    let mut bucket = 0;
    loop {
        state = state.wrapping_mul(MULTIPLIER).wrapping_add(1);
        // Java's `int` overflows at the highest value, which ends the jumps.
        let fraction = f64::from(((state >> 33) as i32).wrapping_add(1)) / TWO_TO_31;
        let next = f64::from(bucket + 1) / fraction;
        if !(0.0..f64::from(buckets)).contains(&next) {
            return bucket;
        }
        bucket = next as u32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consistent_hash_has_the_results_of_guava() {
        let buckets: Vec<u32> = (0..10).map(|key| consistent_hash(key, 100)).collect();
        assert_eq!(buckets, [0, 55, 62, 8, 45, 59, 86, 97, 82, 59]);
        assert_eq!(consistent_hash(i32::MIN.into(), 8), 2, "a negative hash code keeps its sign");
        assert_eq!(consistent_hash(1, 0), 0);
    }
}
