//! The warnings of a periodic check.
//!
//! A check can meet an agent or a switch that is just being created or removed. That is no fault, so a new warning is
//! shown only if the next check has it too.
//!
//! **Invariant**: warnings whose text keeps changing are shown all the same, after a limited number of checks.

use std::time::Duration;

use parking_lot::Mutex;

/// The delay before a check that confirms a new warning.
const RECHECK_DELAY: Duration = Duration::from_secs(5);
const MAX_RECHECKS: usize = 3;

/// The confirmed warnings of the last check.
#[derive(Debug, Default)]
pub(crate) struct Warnings(Mutex<Vec<String>>);

impl Warnings {
    pub(crate) fn get(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    /// Replaces the warnings with those of `check`, and repeats it to confirm new ones.
    pub(crate) async fn refresh<F: Future<Output = Vec<String>>>(&self, check: impl Fn() -> F) {
        let mut previous = self.get();
        for _ in 0..MAX_RECHECKS {
            let found = check().await;
            let is_known = |warning: &&String| previous.contains(warning);
            let confirmed: Vec<_> = found.iter().filter(is_known).cloned().collect();
            if confirmed.len() == found.len() {
                *self.0.lock() = confirmed;
                return;
            }
            // An old warning stays meanwhile, since a new one may be about the same fault.
            if !confirmed.is_empty() {
                *self.0.lock() = confirmed;
            }
            previous = found;
            tokio::time::sleep(RECHECK_DELAY).await;
        }
        let found = check().await;
        *self.0.lock() = found;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_lasting_warnings_are_shown() {
        // The results of the checks, and what is shown before each and after the last. Each letter is a warning.
        for (results, expected) in [
            (&[""][..], &["", ""][..]),
            (&["a", ""], &["", "", ""]),
            (&["a", "a"], &["", "", "a"]),
            (&["a", "b", ""], &["", "", "", ""]),
            (&["a", "ab", "a"], &["", "", "a", "a"]),
            (&["a", "b", "c", "d"], &["", "", "", "", "d"]),
            (&["a"], &["a", "a"]),
            (&[""], &["a", ""]),
            (&["b", "b"], &["a", "a", "b"]),
        ] {
            let letters = |text: &str| Vec::from_iter(text.chars().map(String::from));
            let warnings = Warnings(Mutex::new(letters(expected[0])));
            let shown = Mutex::new(Vec::new());
            let check = || {
                let mut shown = shown.lock();
                shown.push(warnings.get().concat());
                std::future::ready(letters(results[shown.len() - 1]))
            };
            warnings.refresh(check).await;
            shown.lock().push(warnings.get().concat());
            assert_eq!(*shown.lock(), expected, "{results:?}");
        }
    }
}
