//! The state of the pages as small parts, of which only those that changed are sent.
//!
//! ```text
//!   "store/1"   {"id":1,"address":"127.0.0.1:20160", ...}      old ─┐
//!   "region/2"  {"id":2,"start":"","end":"m", ...}                  ├─► {"region/2":{...},"region/8":null}
//!   "order"     [2]                                            new ─┘
//! ```
//!
//! A change is a JSON merge patch (RFC 7396) with one level: a page replaces the parts in the change, deletes those
//! that are null, and keeps all others. So a page that missed changes needs no special message to catch up.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

/// The parts: a name, and JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Parts(BTreeMap<String, Arc<str>>);

impl Parts {
    /// Adds a part.
    pub(super) fn put(&mut self, name: impl Into<String>, value: &impl Serialize) {
        let json = serde_json::to_string(value).expect("all map keys are strings");
        self.0.insert(name.into(), json.into());
    }

    /// Removes a part.
    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Adds all parts of `others`.
    pub(super) fn extend(&mut self, others: &Parts) {
        self.0.extend(others.0.iter().map(|(name, json)| (name.clone(), Arc::clone(json))));
    }

    /// Returns only the parts with these names.
    pub(super) fn only(&self, is_wanted: impl Fn(&str) -> bool) -> Parts {
        let wanted = self.0.iter().filter(|(name, _)| is_wanted(name));
        Parts(wanted.map(|(name, json)| (name.clone(), Arc::clone(json))).collect())
    }

    /// Returns the patch from these parts to `new`, or `None` if they are equal.
    pub(super) fn change(&self, new: &Parts) -> Option<String> {
        let changed = new.0.iter().filter(|(name, json)| self.0.get(*name) != Some(*json));
        let changed = changed.map(|(name, json)| (name, &**json));
        let deleted = self.0.keys().filter(|name| !new.0.contains_key(*name));
        let all = changed.chain(deleted.map(|name| (name, "null")));
        let members: Vec<String> = all.map(|(name, json)| format!("{name:?}:{json}")).collect();
        (!members.is_empty()).then(|| format!("{{{}}}", members.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Of = &'static [(&'static str, u64)];

    fn parts(of: Of) -> Parts {
        let mut parts = Parts::default();
        for (name, value) in of {
            parts.put(*name, value);
        }
        parts
    }

    #[test]
    fn a_change_has_only_what_differs() {
        let cases: [(Of, Of, Option<&str>); 5] = [
            (&[], &[], None),
            (&[("a", 1)], &[("a", 1)], None),
            (&[], &[("a", 1), ("b", 2)], Some(r#"{"a":1,"b":2}"#)),
            (&[("a", 1), ("b", 2)], &[("a", 1), ("b", 3)], Some(r#"{"b":3}"#)),
            (&[("a", 1), ("b", 2)], &[("b", 2)], Some(r#"{"a":null}"#)),
        ];
        for (old, new, expected) in cases {
            assert_eq!(parts(old).change(&parts(new)).as_deref(), expected);
        }
    }
}
