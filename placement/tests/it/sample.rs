//! The number of cases in a property test.

use proptest::test_runner::Config;

/// Runs a sixteenth of `cases`, because the dev build is not optimized. `cargo xtask test-optimized` runs all of them.
pub(crate) fn sample(cases: u32) -> Config {
    let is_optimized = std::env::var_os("ROWEN_TEST_OPTIMIZED").is_some();
    Config::with_cases(if is_optimized { cases } else { cases.div_ceil(16) })
}
