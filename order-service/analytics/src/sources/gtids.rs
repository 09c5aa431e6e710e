//! Positions in the binary log of MySQL and MariaDB, which stay valid when another server takes over. MySQL names every
//! transaction that was read. MariaDB names the last one of each domain.

use std::collections::BTreeMap;
use std::fmt;

/// The domain, server and number of a MariaDB transaction: `0-1-88`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DomainGtid {
    pub(super) domain: u32,
    pub(super) server: u32,
    pub(super) number: u64,
}

impl DomainGtid {
    fn parse(text: &str) -> Option<DomainGtid> {
        let mut numbers = text.split('-');
        let domain = numbers.next()?.parse().ok()?;
        let server = numbers.next()?.parse().ok()?;
        let number = numbers.next()?.parse().ok()?;
        Some(DomainGtid { domain, server, number })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Gtids {
    MariaDb(BTreeMap<u32, DomainGtid>),
    /// First and last numbers by server (and tag), ascending and with gaps between them.
    MySql(BTreeMap<String, Vec<(u64, u64)>>),
}

impl Gtids {
    /// Reads `0-1-88,1-2-5`.
    pub(super) fn mariadb(text: &str) -> Option<Gtids> {
        let gtids = parts(text).map(|text| DomainGtid::parse(text).map(|gtid| (gtid.domain, gtid)));
        Some(Gtids::MariaDb(gtids.collect::<Option<_>>()?))
    }

    /// Reads `3e11fa47-71ca-11e1-9e33-c80aa9429562:1-88:90`, with a tag before the numbers or without.
    pub(super) fn mysql(text: &str) -> Option<Gtids> {
        let mut all = Gtids::MySql(BTreeMap::new());
        for part in parts(text) {
            let (server, rest) = part.split_once(':')?;
            let mut server = server.to_lowercase();
            for word in rest.split(':') {
                if !word.starts_with(|first: char| first.is_ascii_digit()) {
                    server = format!("{}:{word}", &server[..server.find(':').unwrap_or(server.len())]);
                    continue;
                }
                let (first, last) = word.split_once('-').unwrap_or((word, word));
                all.add_numbers(&server, (first.parse().ok()?, last.parse().ok()?));
            }
        }
        Some(all)
    }

    pub(super) fn add_domain(&mut self, gtid: DomainGtid) {
        if let Gtids::MariaDb(last) = self {
            last.insert(gtid.domain, gtid);
        }
    }

    pub(super) fn add_numbers(&mut self, server: &str, numbers: (u64, u64)) {
        let Gtids::MySql(servers) = self else { return };
        let known = servers.entry(server.to_owned()).or_default();
        known.push(numbers);
        known.sort_unstable();
        let mut joined: Vec<(u64, u64)> = Vec::with_capacity(known.len());
        for &(first, last) in known.iter() {
            match joined.last_mut() {
                Some(before) if first <= before.1 + 1 => before.1 = before.1.max(last),
                _ => joined.push((first, last)),
            }
        }
        *known = joined;
    }

    /// Returns true if these positions are not before the other ones.
    pub(super) fn contains(&self, other: &Gtids) -> bool {
        match (self, other) {
            (Gtids::MariaDb(ours), Gtids::MariaDb(theirs)) => {
                theirs.values().all(|gtid| ours.get(&gtid.domain).is_some_and(|ours| ours.number >= gtid.number))
            }
            (Gtids::MySql(ours), Gtids::MySql(theirs)) => theirs.iter().all(|(server, numbers)| {
                let ours = ours.get(server).map_or(&[][..], Vec::as_slice);
                numbers.iter().all(|(first, last)| ours.iter().any(|(from, to)| from <= first && last <= to))
            }),
            _ => false,
        }
    }

    /// Returns true if a server has all these transactions, as MySQL's `GTID_SUBSET` does. `executed` is MySQL's
    /// `gtid_executed`, or MariaDB's `gtid_binlog_state`, which has the last transaction of each server in each domain.
    pub(super) fn is_subset_of(&self, executed: &str) -> bool {
        match self {
            Gtids::MySql(_) => Gtids::mysql(executed).is_some_and(|gtids| gtids.contains(self)),
            // A promoted replica uses the numbers of the transactions that it lacks, so the server has to be the same.
            Gtids::MariaDb(last) => last.values().all(|ours| {
                let mut logged = parts(executed).filter_map(DomainGtid::parse);
                logged
                    .any(|gtid| gtid.domain == ours.domain && gtid.server == ours.server && gtid.number >= ours.number)
            }),
        }
    }
}

/// Writes the positions as the servers do.
impl fmt::Display for Gtids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<String> = match self {
            Gtids::MariaDb(last) => {
                last.values().map(|gtid| format!("{}-{}-{}", gtid.domain, gtid.server, gtid.number)).collect()
            }
            Gtids::MySql(servers) => {
                let numbers = |numbers: &Vec<(u64, u64)>| -> String {
                    numbers.iter().map(|(first, last)| format!(":{first}-{last}")).collect()
                };
                servers.iter().map(|(server, known)| format!("{server}{}", numbers(known))).collect()
            }
        };
        f.write_str(&texts.join(","))
    }
}

fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn gtid_ranges_merge_only_when_adjacent() {
        let cases: [(&str, (u64, u64), &str); 5] = [
            ("", (1, 1), ":1-1"),
            (":1-5", (6, 6), ":1-6"),
            (":1-5", (7, 7), ":1-5:7-7"),
            (":1-5:7-9", (6, 6), ":1-9"),
            (":1-5", (3, 3), ":1-5"),
        ];
        for (before, more, after) in cases {
            let text = if before.is_empty() { String::new() } else { format!("{SERVER}{before}") };
            let mut gtids = Gtids::mysql(&text).unwrap();
            gtids.add_numbers(SERVER, more);
            assert_eq!(gtids.to_string(), format!("{SERVER}{after}"), "{before} and {more:?}");
            assert_eq!(Gtids::mysql(&gtids.to_string()).unwrap(), gtids);
        }
    }

    #[test]
    fn position_is_a_subset_only_of_an_executed_set_with_all_its_transactions() {
        let read = Gtids::mariadb("0-1-9").unwrap();
        for (executed, expected) in [("0-1-9", true), ("0-1-9,0-2-12", true), ("0-1-8,0-2-12", false), ("1-1-9", false)]
        {
            assert_eq!(read.is_subset_of(executed), expected, "{executed}");
        }
        let read = Gtids::mysql(&format!("{SERVER}:1-9")).unwrap();
        for (numbers, expected) in [("1-9", true), ("1-12", true), ("1-8", false), ("1-4:6-12", false)] {
            let executed = format!("{SERVER}:{numbers},\n65a572a8-01ca-11f2-a50f-02fc00000001:1-20");
            assert_eq!(read.is_subset_of(&executed), expected, "{executed}");
        }
    }

    #[test]
    fn gtid_set_contains_earlier_sets() {
        let mysql = |numbers: &str| Gtids::mysql(&format!("{}{numbers}", SERVER.to_uppercase())).unwrap();
        assert!(mysql(":1-9").contains(&mysql(":2-5:7")) && !mysql(":1-5").contains(&mysql(":1-6")));
        assert!(
            !mysql(":1-9").contains(&mysql(":nightly:1")) && mysql(":1-9:nightly:1-3").contains(&mysql(":nightly:2"))
        );
        let mariadb = |text: &str| Gtids::mariadb(text).unwrap();
        assert!(
            mariadb("0-1-9,1-2-3").contains(&mariadb("0-7-9")) && !mariadb("0-1-9").contains(&mariadb("0-1-9,1-2-3"))
        );
        assert_eq!(mariadb("1-2-3, 0-1-9").to_string(), "0-1-9,1-2-3");
        assert!(Gtids::mariadb("0-1").is_none() && Gtids::mysql(SERVER).is_none());
    }
}
