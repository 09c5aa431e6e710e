//! Decides when a message is delivered whose properties ask for several times at once. Pure. `precedence.txt` has the
//! order, and a test compares it with this code for every combination.

use crate::config::delay_levels::DelayLevels;
use crate::delivery::send_properties::ParsedSendProperties;
use crate::delivery::timers::DeliveryTime;

/// When consumers get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryTiming<'t> {
    Now,
    /// A half message is delivered once its transaction commits.
    AtCommit,
    AfterLevel(u32),
    AtTime(DeliveryTime<'t>),
}

/// The earlier deliveries of a message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RedeliveryFlags {
    /// True if a consumer returned it (`reconsumeTimes` above 0).
    pub(crate) is_retry: bool,
    /// True if its retries are used up.
    pub(crate) is_dead_letter: bool,
}

impl<'t> DeliveryTiming<'t> {
    /// Applies the first matching rule.
    pub(crate) fn new(options: &ParsedSendProperties<'t>, attempt: RedeliveryFlags, levels: &DelayLevels) -> Self {
        // A retry of a committed message still has the transaction property.
        let is_committed = attempt.is_retry && (attempt.is_dead_letter || options.delay_level > 0);
        if options.transactional && !is_committed {
            return Self::AtCommit;
        }
        if attempt.is_dead_letter {
            return Self::Now;
        }
        if let Some(level) = levels.clamp(options.delay_level) {
            return Self::AfterLevel(level);
        }
        match options.time {
            Some(time) if !options.came_from_timer => Self::AtTime(time),
            _ => Self::Now,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = include_str!("precedence.txt");
    /// Everything that a line of the table can name.
    const CONDITIONS: [&str; 10] = [
        "retry",
        "used-up",
        "levels",
        "TRAN_MSG",
        "DELAY",
        "DELAY=0",
        "TIMER",
        "TIMER_OUT_MS",
        "__SHARDINGKEY",
        "TIMER_DEL_UNIQKEY",
    ];

    /// A message, as the set of conditions that hold for it.
    struct DeliveryPrecedenceCase(u32);

    impl DeliveryPrecedenceCase {
        /// Returns every combination without two values of one property.
        fn all() -> impl Iterator<Item = Self> {
            (0..1 << CONDITIONS.len()).map(Self).filter(|case| !(case.has("DELAY") && case.has("DELAY=0")))
        }

        fn has(&self, condition: &str) -> bool {
            let index = CONDITIONS.iter().position(|known| *known == condition);
            self.0 & 1 << index.unwrap_or_else(|| panic!("no condition {condition}")) != 0
        }

        fn names(&self) -> Vec<&str> {
            CONDITIONS.into_iter().filter(|condition| self.has(condition)).collect()
        }

        fn properties(&self) -> String {
            let properties = [
                ("TRAN_MSG", "TRAN_MSG=true;"),
                ("DELAY", "DELAY=3;"),
                ("DELAY=0", "DELAY=0;"),
                ("TIMER", "TIMER_DELAY_SEC=7;"),
                ("TIMER_OUT_MS", "TIMER_OUT_MS=1;"),
                ("__SHARDINGKEY", "__SHARDINGKEY=k;"),
                ("TIMER_DEL_UNIQKEY", "TIMER_DEL_UNIQKEY=u;"),
            ];
            let own = properties.iter().filter(|(condition, _)| self.has(condition)).map(|(_, text)| *text);
            let text: String = own.chain(["_SYS_MSG_PRIORITY_=5;"]).collect();
            text.replace('=', "\u{1}").replace(';', "\u{2}")
        }

        fn attempt(&self) -> RedeliveryFlags {
            RedeliveryFlags { is_retry: self.has("retry"), is_dead_letter: self.has("used-up") }
        }

        fn levels(&self) -> DelayLevels {
            let text = if self.has("levels") { "1s 5s 10s" } else { "" };
            text.parse().expect("well-formed levels")
        }
    }

    /// Compares the table's outcomes for a question with the code's, for every combination. Each line must decide at
    /// least one.
    fn check(question: &str, outcome: impl Fn(&DeliveryPrecedenceCase) -> &'static str) {
        let (_, lines) = TABLE.split_once(&format!("\n{question}\n")).expect("the table has the question");
        let lines = lines.lines().take_while(|line| !line.is_empty());
        let rules: Vec<(&str, &str)> = lines.map(|line| line.split_once("=>").expect("an arrow a line")).collect();
        let mut decided = vec![false; rules.len()];
        for case in DeliveryPrecedenceCase::all() {
            let holds = |word: &str| word.strip_prefix('!').map_or_else(|| case.has(word), |word| !case.has(word));
            let line = rules.iter().position(|(conditions, _)| conditions.split_whitespace().all(holds));
            let line = line.expect("the last line fits always");
            assert_eq!(outcome(&case), rules[line].1.trim(), "{question} {:?}", case.names());
            decided[line] = true;
        }
        assert!(decided.iter().all(|decided| *decided), "{question} {decided:?}: a line that decides nothing");
    }

    #[test]
    fn first_matching_rule_decides_the_delivery_mode() {
        check("when is it delivered?", |case| {
            let properties = case.properties();
            match DeliveryTiming::new(&ParsedSendProperties::parse(&properties), case.attempt(), &case.levels()) {
                DeliveryTiming::Now => "now",
                DeliveryTiming::AtCommit => "once its transaction commits",
                DeliveryTiming::AfterLevel(3) => "after the level",
                DeliveryTiming::AtTime(DeliveryTime::InSeconds("7")) => "at the time",
                other => panic!("{other:?} was not asked for"),
            }
        });
    }

    #[test]
    fn priority_chooses_the_queue_of_ordinary_messages_only() {
        check("does its priority choose the queue?", |case| {
            let properties = case.properties();
            if ParsedSendProperties::parse(&properties).effective_priority().is_some() { "yes" } else { "no" }
        });
    }
}
