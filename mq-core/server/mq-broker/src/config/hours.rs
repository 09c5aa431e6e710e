//! `deleteWhen`: the hours at which expired messages are deleted.

use std::fmt;

/// Hours of the day at which expired messages are deleted (`deleteWhen`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeleteHours(u32);

impl DeleteHours {
    #[cfg(test)]
    pub(crate) const fn at(hour: u32) -> Self {
        Self(1 << hour)
    }

    /// Reads `04`, or several hours separated by semicolons. Semicolons at the end are ignored, as in Java.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let hour = |text: &str| text.trim().parse::<u32>().ok().filter(|hour| *hour < 24);
        let hours =
            text.trim_end_matches(';').split(';').map(hour).try_fold(0, |hours, hour| Some(hours | 1 << hour?))?;
        Some(Self(hours))
    }

    pub(crate) fn has(self, hour: u32) -> bool {
        self.0 & 1 << hour != 0
    }
}

impl fmt::Display for DeleteHours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours: Vec<_> = (0..24).filter(|hour| self.has(*hour)).map(|hour| format!("{hour:02}")).collect();
        f.write_str(&hours.join(";"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_are_read_as_apache_writes_them() {
        for (text, shown) in [("04", Some("04")), ("4", Some("04")), ("04;16", Some("04;16")), ("24", None), ("", None)]
        {
            assert_eq!(DeleteHours::parse(text).map(|hours| hours.to_string()).as_deref(), shown, "{text}");
        }
    }
}
