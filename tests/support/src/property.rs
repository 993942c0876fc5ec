//! The properties that a simulation checks, and their violations.

use std::fmt;

/// A property that must always hold.
#[derive(Debug, PartialEq, Eq)]
pub struct Property {
    /// The property, as a sentence.
    pub name: &'static str,
    /// The source that states or proves the property.
    pub source: &'static str,
}

/// A violation of a property.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The violated property.
    pub property: &'static Property,
    /// The observed state.
    pub detail: String,
}

/// The result of a check.
pub type Verdict<T = ()> = Result<T, Violation>;

impl Property {
    /// Returns a violation of this property.
    pub fn violated(&'static self, detail: impl Into<String>) -> Violation {
        Violation { property: self, detail: detail.into() }
    }

    /// Returns a violation unless `holds` is true. `detail` is called only for a violation.
    pub fn require(&'static self, holds: bool, detail: impl FnOnce() -> String) -> Verdict {
        if holds { Ok(()) } else { Err(self.violated(detail())) }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}): {}", self.property.name, self.property.source, self.detail)
    }
}

impl Violation {
    /// Adds the region in which it has occurred. The page then opens with this region.
    #[must_use]
    pub fn in_region(self, region: u64) -> Self {
        self.property.violated(format!("In region {region}: {}", self.detail))
    }

    /// Returns the property in one line, and what was observed in the next.
    pub fn headline(&self) -> String {
        format!("Violated: {} ({}).\n{}", self.property.name, self.property.source, self.detail)
    }
}

/// Fails the current test at a violation.
#[track_caller]
pub fn enforce<T>(verdict: Verdict<T>) -> T {
    match verdict {
        Ok(value) => value,
        Err(violation) => panic!("{}", violation.headline()),
    }
}
