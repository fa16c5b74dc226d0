//! A node survives a panic: it halts one replica, or ends one task, and the cluster heals. So a failed assertion of the
//! product could stay unnoticed in a simulated run.
//!
//! A panic hook therefore notes the first panic of each thread, even if the product catches it. Each run has one thread,
//! and fails with that panic.

use std::cell::RefCell;
use std::fmt;
use std::panic::PanicHookInfo;
use std::sync::Once;

use serde::Serialize;

thread_local! {
    static FIRST_PANIC: RefCell<Option<Panic>> = const { RefCell::new(None) };
}

/// A failed assertion, or another panic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Panic {
    /// The file and the line.
    pub place: String,
    /// The text of the panic.
    pub message: String,
}

impl Panic {
    fn of(info: &PanicHookInfo<'_>) -> Self {
        let place = info.location().map(|at| format!("{}:{}", at.file(), at.line()));
        let message = info.payload_as_str().unwrap_or("a panic without a message");
        Self { place: place.unwrap_or_default(), message: message.to_owned() }
    }

    /// False for a panic of the simulator itself.
    #[must_use]
    pub fn is_in_product(&self) -> bool {
        !self.place.starts_with("testing/")
    }
}

impl fmt::Display for Panic {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.place, self.message)
    }
}

/// Forgets the earlier panics of this thread, and notes the next one.
pub fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let earlier_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            note(info);
            earlier_hook(info);
        }));
    });
    FIRST_PANIC.set(None);
}

fn note(info: &PanicHookInfo<'_>) {
    // An error means that the thread is ending, so no run can ask any more.
    FIRST_PANIC
        .try_with(|first| {
            first.borrow_mut().get_or_insert_with(|| Panic::of(info));
        })
        .unwrap_or_default();
}

/// The first panic of this thread since [`watch`].
#[must_use]
pub fn first_panic() -> Option<Panic> {
    FIRST_PANIC.with_borrow(Clone::clone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_panic_is_noted_although_it_is_caught() {
        watch();
        for text in ["first", "second"] {
            std::panic::catch_unwind(|| panic!("{text}")).unwrap_err();
        }

        let noted = first_panic().unwrap();
        assert_eq!(noted.message, "first");
        assert!(!noted.is_in_product(), "{noted}");

        watch();
        assert_eq!(first_panic(), None);
    }
}
