//! Tests the screen of the terminal.

use rowen_api::v1;
use rowen_console::internals::{SCROLLBACK_ROWS, Screen};
use serde_json::json;

fn screen<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Screen {
    let mut screen = Screen::new(&v1::Terminal { rows: 2, columns: 8, name: String::new() });
    for piece in pieces {
        screen.push(piece);
        while !screen.is_current() {
            screen.step();
        }
    }
    screen
}

#[test]
fn output_can_be_split_anywhere() {
    let output = b"\xc3\xa9\xff\x1b[1;38;5;196m\xe6\x97\xa5\x1b[m";
    let expected = json!([
        ["é\u{fffd}", null, null, ""],
        ["日", "#ff0000", null, "bold double"],
        [" ", null, null, "inverse"],
        ["   ", null, null, ""]
    ]);
    for size in 1..=output.len() {
        assert_eq!(screen(output.chunks(size)).view()["rows"][0], expected, "{size}");
    }
}

#[test]
fn a_split_query_for_the_cursor_is_answered_once() {
    let mut screen = screen([&b"\r\nab\x1b["[..]]);
    screen.push(b"6ncd");
    assert_eq!([screen.step(), screen.step()], [Some("\x1b[2;3R".into()), None]);
}

#[test]
fn the_wheel_is_an_arrow_key_only_on_the_alternate_screen() {
    assert_eq!(screen([]).wheel_key(3), None);
    let pager = screen([&b"\x1b[?1049h\x1b[?1h"[..]]);
    assert_eq!([3, -3].map(|rows| pager.wheel_key(rows).unwrap()), [b"\x1bOA", b"\x1bOB"]);
}

#[test]
fn the_history_is_bounded_and_can_be_scrolled() {
    let output: String = (0..100_000).map(|line| format!("\r\n{line}")).collect();
    let mut screen = screen([output.as_bytes()]);
    assert!(screen.history() < 2 * SCROLLBACK_ROWS);
    screen.scroll(8);
    assert_eq!(screen.view()["rows"][0][0][0], "99990   ");
}
