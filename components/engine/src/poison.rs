//! An engine that has failed rejects all further calls.

use std::sync::OnceLock;

use util::fatal::Fatal;

use crate::{Error, Result};

/// The first failure of a write. The engine checks it before every call.
#[derive(Debug, Default)]
pub(crate) struct Poison(OnceLock<Fatal>);

impl Poison {
    /// Fails with the first reason if there is one.
    pub(crate) fn check(&self) -> Result<()> {
        match self.0.get() {
            None => Ok(()),
            Some(reason) => Err(Error::Poisoned { reason: reason.clone() }),
        }
    }

    /// Returns the outcome of a write, and keeps its error if it is the first one.
    pub(crate) fn watch<T>(&self, outcome: Result<T>) -> Result<T> {
        if let Err(error) = &outcome {
            self.set(error);
        }
        outcome
    }

    /// Makes all further calls fail. Only the first reason is kept.
    pub(crate) fn set(&self, reason: impl Into<Fatal>) {
        let _ = self.0.set(reason.into());
    }
}
