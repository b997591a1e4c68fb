//! Tests the axes of charts.

use rowen_console::internals::round_up;

#[test]
fn axes_have_round_steps() {
    assert_eq!([0, 5, 64, 100, 101, 662, 3_999].map(round_up), [4, 8, 80, 100, 200, 800, 4_000]);
}
