//! The entry point of `mq`. Everything but process-wide settings is in the library.

use std::process::ExitCode;

use mq_server::Arguments;

/// mimalloc returns memory sooner than the system's allocator and costs a third less per message.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// More descriptors than the connections, queues and segments of any broker need. Most shells and service managers start a
/// process with 1,024 and let it raise its own limit.
const MAX_DESCRIPTORS: u64 = 1 << 20;

fn main() -> ExitCode {
    use_small_pages();
    // If this fails, the broker's limit of connections follows the lower one.
    let _ = rlimit::increase_nofile_limit(MAX_DESCRIPTORS);
    mq_process::failpoints::arm();
    let arguments = Arguments::from_process().unwrap_or_else(|error| mq_process::log::exit_with_usage(&error));
    arguments.init_log();
    match mq_server::run(arguments) {
        Ok(status) => status,
        Err(error) => {
            mq_process::log::print_error(&mq_server::format_error(&error));
            ExitCode::FAILURE
        }
    }
}

/// Forbids pages of 2 MiB. The allocator asks for them, and one small buffer keeps a whole page in use: a broker would take
/// three times the memory and no less CPU time. If this fails, the broker only takes more memory.
fn use_small_pages() {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
