//! Writes a fixture: starts new servers, stores the contents, stops the servers and packs their files.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;

use super::clients::SECRET;
use super::contents::{self, DELAY, archive};
use super::tarball;
use super::topology::Topology;
use crate::security::Operator;

/// The files are small. Messages and the archive are kept for 100 years, which is also the limit of the timers. The
/// producer that writes the fixture does not use up the checks of the open half message.
const SETTINGS: &str = "\
mappedFileSizeConsumeQueue=2000
mappedFileSizeTimerLog=65536
maxHashSlotNum=16
maxIndexNum=1000
fileReservedTime=876000
timerMaxDelaySec=3153600000
recallMessageEnable=true
transactionTimeOut=100
transactionCheckInterval=200
transactionCheckMax=10000
";
/// A master appends its consumers' offsets to the log every 100 ms, and the progress of its timers every second. A group
/// that stops sooner repeats the last deliveries. No request tells when the slaves have these records.
const RECORDING_TIME: Duration = Duration::from_secs(3);

pub(super) fn fixture(topology: Topology, path: &Path) {
    let operator = Operator::new();
    operator.configure(&format!("{SETTINGS}messageDelayLevel=1s {}s\n{}", DELAY.as_secs(), topology.settings));
    topology.configure(&operator);
    fs::write(operator.path("secret"), SECRET).unwrap();
    operator.succeed("user add admin --super --secret-file @secret --store @store");
    let began = topology.run(&operator, |clients| {
        contents::write_tables(clients);
        let began = Instant::now();
        contents::write_work(clients);
        if topology.has_archive {
            archive::write(clients);
        }
        sleep(RECORDING_TIME);
        began
    });
    assert!(began.elapsed() < DELAY, "the work was due before the servers stopped; try again on a calmer machine");

    let release = path.parent().unwrap();
    fs::create_dir_all(release).unwrap();
    let packed = NamedTempFile::new_in(release).unwrap();
    tarball::pack(topology, &operator, packed.path());
    // Every check finds the work overdue, also the first one.
    sleep(DELAY);
    // Another test of this topology may have written the fixture meanwhile.
    if let Err(error) = packed.persist_noclobber(path) {
        assert!(path.exists(), "{}: {error}", path.display());
    }
}
