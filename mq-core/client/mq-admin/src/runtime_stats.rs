//! Reads the texts of a broker's run-time statistics as numbers. Apache's broker lacks some of ours.

use std::collections::BTreeMap;

/// The result of [`Admin::runtime`](crate::Admin::runtime).
#[derive(Clone, Copy, Debug)]
pub struct RuntimeStats<'t>(pub &'t BTreeMap<String, String>);

impl<'t> RuntimeStats<'t> {
    #[must_use]
    pub fn text(self, name: &str) -> Option<&'t str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns a statistic as a number that is not negative. Brokers write -1 where they know none.
    #[must_use]
    pub fn number(self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    /// Returns how much a counter has grown between two of its readings.
    #[must_use]
    pub fn difference(self, from: &str, to: &str) -> Option<u64> {
        Some(self.number(to)?.saturating_sub(self.number(from)?))
    }

    /// Returns the first of a statistic's three rates, which are over 10 s, 1 min and 10 min.
    #[must_use]
    pub fn rate(self, name: &str) -> Option<f64> {
        self.text(name)?.split_whitespace().next()?.parse().ok()
    }

    /// Returns a size that is written like `227.2 GiB`.
    #[must_use]
    pub fn bytes(self, name: &str) -> Option<u64> {
        bytes(self.text(name)?)
    }

    #[must_use]
    pub fn disk_used_percent(self) -> Option<u64> {
        let ratio: f64 = self.text("commitLogDiskRatio")?.parse().ok()?;
        (ratio >= 0.0).then(|| (ratio * 100.0).round() as u64)
    }

    /// Returns the size of the log's disk and its free bytes.
    #[must_use]
    pub fn disk_bytes(self) -> Option<(u64, u64)> {
        let (total, free) = self.text("commitLogDirCapacity")?.strip_prefix("Total : ")?.split_once(", Free : ")?;
        bytes(total).zip(bytes(free.trim_end_matches('.')))
    }

    /// Returns true if the broker is Checkback's, which supports our own requests.
    #[must_use]
    pub fn is_checkback(self) -> bool {
        self.text("brokerVersionDesc").is_some_and(|version| version.contains("checkback"))
    }

    /// Returns the running value of each setting whose saved change waits for the next start.
    #[must_use]
    pub fn settings_until_restart(self) -> BTreeMap<&'t str, &'t str> {
        self.0
            .iter()
            .filter_map(|(name, value)| Some((name.strip_prefix("settingUntilRestart_")?, value.as_str())))
            .collect()
    }

    /// Returns what the broker says is wrong with it.
    #[must_use]
    pub fn warning(self) -> Option<String> {
        self.text("registrationWarning").or(self.text("replicationWarning")).map(str::to_owned)
    }
}

fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = text.split_once(' ')?;
    let power = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"].iter().position(|known| *known == unit)?;
    // Java writes the decimal separator of its locale.
    Some((number.replace(',', ".").parse::<f64>().ok()? * 1024_f64.powi(power as i32)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_rates_are_read_as_brokers_write_them() {
        let table = [
            ("commitLogDirCapacity", "Total : 2.0 GiB, Free : 1,5 KiB."),
            ("commitLogDiskRatio", "-1.0"),
            ("earliestMessageTimeStamp", "-1"),
            ("putTps", "2.5 1.0 0.1"),
            ("remainHowManyDataToFlush", "17 B"),
        ];
        let table = table.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let stats = RuntimeStats(&table);
        assert_eq!(stats.disk_bytes(), Some((2 << 30, 1536)));
        assert_eq!(stats.bytes("remainHowManyDataToFlush"), Some(17));
        assert_eq!(stats.rate("putTps"), Some(2.5));
        assert_eq!(stats.disk_used_percent(), None);
        assert_eq!(stats.number("earliestMessageTimeStamp"), None);
    }
}
