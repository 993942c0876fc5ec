//! Formats counts and lists of stores and regions for sentences.

use proto::StoreId;

/// Returns words such as `One region elects`, `3 regions elect`.
pub(crate) fn count(regions: usize, verb: &str) -> String {
    match regions {
        1 => format!("One region {verb}"),
        many => format!("{many} regions {}", verb.trim_end_matches('s')),
    }
}

pub(crate) fn any(stores: usize) -> String {
    match stores {
        1 => "any one store".to_owned(),
        2 => "any two stores".to_owned(),
        many => format!("any {many} stores"),
    }
}

pub(crate) fn plural(count: usize, one: &'static str, many: &'static str) -> &'static str {
    if count == 1 { one } else { many }
}

/// Returns words such as `Stores 1, 4 and 5`.
pub fn stores(ids: &[StoreId]) -> String {
    format!("{} {}", plural(ids.len(), "Store", "Stores"), list(ids))
}

/// Returns words such as `1, 4 and 5`.
pub fn list(ids: &[impl ToString]) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    match ids.as_slice() {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}
