//! Limits how many tests run at once. Every test starts with [`shared`] or [`alone`].
//!
//! Each test has its own ports and directories, so tests compete only for CPU time. Most of them wait for timers, and
//! several fit on one core.

use std::sync::{Condvar, Mutex};

const SLOTS_PER_CORE: usize = 3;
/// More tests than this would mostly wait for each other's `fsync`.
const MAX_SLOTS: usize = 12;
/// Threads for the tests that are waiting to run alone, so that they do not keep the other tests from starting.
const SPARE_THREADS: usize = 6;

static USED: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// Slots that a test holds until it drops this value.
#[must_use]
pub(crate) struct Slots(usize);

/// Waits for a free slot. Other tests run at the same time.
pub(crate) fn shared() -> Slots {
    take(1)
}

/// Waits until no other test runs. Use it only for a test that saturates the CPU or has to meet short deadlines.
pub(crate) fn alone() -> Slots {
    take(total())
}

fn take(count: usize) -> Slots {
    let total = total();
    *RELEASED.wait_while(USED.lock().unwrap(), |used| *used + count > total).unwrap() += count;
    Slots(count)
}

impl Drop for Slots {
    fn drop(&mut self) {
        *USED.lock().unwrap() -= self.0;
        RELEASED.notify_all();
    }
}

fn total() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores * SLOTS_PER_CORE).min(MAX_SLOTS)
}

/// By default, libtest runs one test per core. It reads `RUST_TEST_THREADS` in its own `main`, so this constructor sets
/// the variable before that. Setting it in `.cargo/config.toml` would also affect the CPU-bound tests of other crates.
#[used]
#[expect(unsafe_code, reason = "libtest has no other per-binary setting for its thread count")]
#[unsafe(link_section = ".init_array")]
static SET_TEST_THREADS: extern "C" fn() = {
    extern "C" fn set() {
        if std::env::var_os("RUST_TEST_THREADS").is_none() {
            // SAFETY: constructors run before `main`, while the process has only one thread.
            unsafe { std::env::set_var("RUST_TEST_THREADS", (total() + SPARE_THREADS).to_string()) }
        }
    }
    set
};
