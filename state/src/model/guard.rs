//! Proves that apply never formats a message, so that rewording a message cannot change the state hash.
//!
//! Every entry point to the messages calls [`assert_outside_apply`]. The check runs in builds with debug assertions,
//! which includes all tests and the chaos simulation.

use std::cell::Cell;

thread_local! {
    static APPLYING: Cell<bool> = const { Cell::new(false) };
}

/// While this value exists, formatting a message on the same thread panics.
pub(crate) struct NoMessages(());

impl NoMessages {
    pub(crate) fn enter() -> NoMessages {
        APPLYING.set(true);
        NoMessages(())
    }
}

impl Drop for NoMessages {
    fn drop(&mut self) {
        APPLYING.set(false);
    }
}

pub(crate) fn assert_outside_apply() {
    debug_assert!(
        !APPLYING.get(),
        "apply must not format a message; store a code and fields instead"
    );
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::{
        Cluster,
        messages::{Reader, Words},
        model::{
            FieldError, Part,
            reasons::{Misfit, Problem, Refusal},
            rules,
        },
    };

    #[test]
    fn every_kind_of_message_panics_during_apply() {
        let messages: [fn(); 7] = [
            || _ = Words::new(&Cluster::newest(), Reader::Everything),
            || drop(Refusal::Forgotten.to_string()),
            || drop(Misfit::NamedTwice.to_string()),
            || drop(Part::Gpu { node: "n1".into(), gpu: 0 }.to_string()),
            || drop(FieldError::invalid("name", Problem::MissingName).to_string()),
            || drop(rules::range("workers", 0, 1, 2).unwrap_err().to_string()),
            || drop(FieldError::new("name", "free text", "must not be stored")),
        ];
        for (at, message) in messages.into_iter().enumerate() {
            message();
            let _applying = NoMessages::enter();
            assert!(catch_unwind(message).is_err(), "message {at} is not guarded");
        }
    }
}
