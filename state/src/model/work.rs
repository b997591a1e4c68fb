//! Counts accesses to rows and tasks in unit tests, so that they can check how a cost grows without measuring time.
//! Other builds count nothing.

#[cfg(test)]
thread_local! {
    static DONE: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[cfg(not(test))]
#[inline(always)]
pub(crate) fn count(_: usize) {}

#[cfg(test)]
pub(crate) fn count(accesses: usize) {
    DONE.set(DONE.get() + accesses);
}

/// The number of accesses that `run` makes.
#[cfg(test)]
pub(crate) fn measure(run: impl FnOnce()) -> usize {
    let before = DONE.get();
    run();
    DONE.get() - before
}
