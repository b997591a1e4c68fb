//! Tests how pages format amounts and messages.

use rowen_console::internals::{money, sentence};

#[test]
fn amounts_keep_small_prices_exact() {
    assert_eq!(
        [money(400), money(1_234_567_890), money(-2_995_000)],
        ["$0.0004", "$1,234.57", "-$3.00"]
    );
}

#[test]
fn a_field_name_keeps_its_case() {
    assert_eq!(sentence("gpus: too many"), "gpus: too many.");
    assert_eq!(sentence("there is no job 7"), "There is no job 7.");
}
