//! The location labels of a store, such as `zone=a,host=h1`.

/// Maximum length of the value of a label.
const VALUE_BYTES_MAX: usize = 253;

/// The location of a store. An empty label is not set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Labels {
    pub(crate) zone: String,
    pub(crate) host: String,
}

impl Labels {
    /// Reads the setting. It is strict, because `zone=A` beside `zone=a` would put two replicas into one zone.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut labels = Labels::default();
        for label in text.split_terminator(',') {
            let (known, value) = match label.trim().split_once('=') {
                Some(("zone", value)) => (&mut labels.zone, value),
                Some(("host", value)) => (&mut labels.host, value),
                _ => return Err(format!("labels must look like zone=a,host=h1, not {label:?}")),
            };
            let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
            if !(1..=VALUE_BYTES_MAX).contains(&value.len()) || !value.bytes().all(is_plain) {
                return Err(format!(
                    "labels must have values of 1 to {VALUE_BYTES_MAX} lower-case letters, digits, and `-_.`, not {label:?}"
                ));
            }
            if !std::mem::replace(known, value.to_owned()).is_empty() {
                return Err(format!("labels must name one zone and one host; remove {label:?}"));
            }
        }
        Ok(labels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_label_is_rejected() {
        let labels = Labels::parse("host=h1, zone=eu-1").unwrap();
        assert_eq!([labels.zone, labels.host], ["eu-1", "h1"]);
        for text in ["zoen=a", "a", "zone=", "zone=A", "zone=a;host=h", "zone=a,zone=b", ","] {
            let config = crate::config::Config { labels: text.to_owned(), ..Default::default() };
            assert!(config.validate()[0].starts_with("labels must"), "{text}");
        }
    }
}
