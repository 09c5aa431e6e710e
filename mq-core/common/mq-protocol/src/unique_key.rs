//! Makes the unique keys of messages. They have Java's layout, because tools read the sender and the time from them.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU16, Ordering};

use crate::ids::UnixMillis;
use crate::message_id::push_hex;
use crate::random::random_u64;

const DAY_MS: i64 = 86_400_000;

/// Makes the keys of one client or broker. A key is the upper-case hex of an IPv4 address (4 bytes), a process id (2),
/// a salt (4), the milliseconds since the month began (4) and a counter (2).
#[derive(Debug)]
pub struct UniqueKeyGenerator {
    prefix: String,
    /// Distinguishes the keys of one millisecond.
    counter: AtomicU16,
}

impl UniqueKeyGenerator {
    /// A random salt replaces the hash of Java's class loader. It distinguishes the generators of one process, of
    /// reused process ids, and of IPv6 addresses, for which a key has no room.
    #[must_use]
    pub fn new(ip: impl Into<IpAddr>) -> Self {
        let ip = match ip.into() {
            IpAddr::V4(ip) => ip,
            IpAddr::V6(_) => Ipv4Addr::LOCALHOST,
        };
        Self::from_parts(ip, std::process::id(), random_u64() as u32)
    }

    fn from_parts(ip: Ipv4Addr, process_id: u32, salt: u32) -> Self {
        let mut prefix = String::with_capacity(20);
        push_hex(&mut prefix, &ip.octets());
        push_hex(&mut prefix, &(process_id as u16).to_be_bytes());
        push_hex(&mut prefix, &salt.to_be_bytes());
        Self { prefix, counter: AtomicU16::new(0) }
    }

    #[must_use]
    pub fn next(&self, now: UnixMillis) -> String {
        let mut key = String::with_capacity(32);
        key.push_str(&self.prefix);
        push_hex(&mut key, &since_month_start_ms(now).to_be_bytes());
        push_hex(&mut key, &self.counter.fetch_add(1, Ordering::Relaxed).to_be_bytes());
        key
    }
}

/// Returns a key in the layout of [`UniqueKeyGenerator`] that depends only on its arguments, so that several senders can
/// give one message the same key. `random` replaces the address, the process id and the salt. The day replaces the counter.
#[must_use]
pub fn derive_unique_key(random: &[u8; 10], born: UnixMillis) -> String {
    let mut key = String::with_capacity(32);
    push_hex(&mut key, random);
    push_hex(&mut key, &since_month_start_ms(born).to_be_bytes());
    push_hex(&mut key, &(born.0.div_euclid(DAY_MS) as u16).to_be_bytes());
    key
}

/// Returns the milliseconds since the first of the month, UTC. Tools read a key's time from this.
fn since_month_start_ms(now: UnixMillis) -> u32 {
    let days = now.0.div_euclid(DAY_MS);
    let in_day = now.0.rem_euclid(DAY_MS);
    u32::try_from((day_of_month(days) - 1) * DAY_MS + in_day).expect("a month has fewer than 2^32 ms")
}

/// Returns the Gregorian day of the month, 1 to 31, `days` after 1970-01-01. Months are counted from March, so that
/// the leap day is a year's last.
fn day_of_month(days: i64) -> i64 {
    let day_of_era = (days + 719_468).rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month = (5 * day_of_year + 2) / 153;
    day_of_year - (153 * month + 2) / 5 + 1
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn months_start_where_the_calendar_says() {
        for (days, day) in [(0, 1), (30, 31), (31, 1), (58, 28), (59, 1), (19_782, 29), (19_783, 1), (-1, 31)] {
            assert_eq!(day_of_month(days), day, "{days} days after 1970-01-01");
        }
    }

    #[test]
    fn time_is_counted_from_the_start_of_the_month() {
        for (unix_ms, since_ms) in [
            (0, 0),
            (31 * DAY_MS + 5, 5),
            (1_709_164_800_000, 28 * DAY_MS),              // 2024-02-29
            (1_709_251_200_000, 0),                        // 2024-03-01
            (1_735_689_599_999, 31 * DAY_MS - 1),          // the last of 2024
            (1_795_257_704_597, 20 * DAY_MS + 38_504_597), // 2026-11-21 10:41:44.597
        ] {
            assert_eq!(i64::from(since_month_start_ms(UnixMillis(unix_ms))), since_ms, "{unix_ms}");
        }
    }

    #[test]
    fn keys_have_javas_layout() {
        let generator = UniqueKeyGenerator::from_parts(Ipv4Addr::new(192, 0, 2, 2), 0x1_3D26, 0x1DBD_16A6);
        generator.counter.store(7, Ordering::Relaxed);
        assert_eq!(generator.next(UnixMillis(0x6923_480B)), "C00002023D261DBD16A66923480B0007");
    }

    #[test]
    fn keys_differ_between_messages_and_between_generators() {
        let generators = [(); 2].map(|()| UniqueKeyGenerator::new(Ipv4Addr::LOCALHOST));
        let keys = generators.iter().flat_map(|generator| (0..20_000).map(|_| generator.next(UnixMillis(0))));
        let keys: HashSet<String> = keys.collect();
        assert_eq!(keys.len(), 40_000);
        assert!(keys.iter().all(|key| key.len() == 32 && key.starts_with("7F000001")));
    }
}
