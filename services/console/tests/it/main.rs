//! Tests of the console that need no browser. The others are in `tests/console`.

mod operations;
mod plots;
mod screen;
mod urls;
mod widgets;
