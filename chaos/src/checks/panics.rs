//! Notices panics in spawned tasks. The runtime catches them, so a run would otherwise continue and pass.

use std::{cell::RefCell, panic, sync::Once};

thread_local! {
    /// A run uses one thread for all its tasks.
    static FIRST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `work`, and also returns the message of the first panic on this thread in the meantime.
pub(crate) fn watch<T>(work: impl FnOnce() -> T) -> (T, Option<String>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let message = info.payload_as_str().unwrap_or("no message");
            FIRST.with_borrow_mut(|first| _ = first.get_or_insert_with(|| message.to_owned()));
            previous(info);
        }));
    });
    FIRST.take();
    (work(), FIRST.take())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_that_the_runtime_catches_is_reported() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (_, message) = watch(|| runtime.block_on(runtime.spawn(async { panic!("in a task") })));
        assert_eq!(message.as_deref(), Some("in a task"));
        assert_eq!(watch(|| 1), (1, None));
    }
}
