//! Settings in layers: defaults, file, environment variables, flags.
//!
//! The configuration of a binary is a struct with defaults. Before that, the settings are a table
//! in which each layer replaces some values. The table keeps the origin of every value. So a
//! binary can print its effective configuration with the origin of each line:
//!
//! ```text
//! defaults          addr = "127.0.0.1:20160"    engine.kv.write-buffer = "64MiB"
//! file              .                           engine.kv.write-buffer = "32MiB"
//! environment       .                           .
//! flags             addr = "127.0.0.1:20161"    .
//! ---------------------------------------------------------------------------------
//! effective         addr = "127.0.0.1:20161"    engine.kv.write-buffer = "32MiB"
//!                   # from the flag -addr       # from tinykv.toml
//! ```
//!
//! A layer can only set existing settings. The defaults contain all of them, so a wrong name is an
//! error that suggests the most similar name. Therefore every setting has a value; an empty text
//! means that an optional value is not set.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::fs;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use strsim::levenshtein;
use toml::{Table, Value};

/// The origin of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// A configuration file.
    File(PathBuf),
    /// The environment variable with this name.
    Environment(String),
    /// The flag with this name, as the user wrote it.
    Flag(String),
    /// A change at runtime.
    Change,
    /// The metadata of the cluster.
    Cluster,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => write!(f, "default"),
            Origin::File(path) => write!(f, "from {}", path.display()),
            Origin::Environment(name) => write!(f, "from the environment: {name}"),
            Origin::Flag(name) => write!(f, "from the flag {name}"),
            Origin::Cluster => write!(f, "set for the cluster"),
            Origin::Change => write!(f, "set at runtime"),
        }
    }
}

/// Why settings cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// A file cannot be read.
    #[error("cannot read the configuration {}: {reason}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system or of the parser.
        reason: String,
    },
    /// A layer contains a setting that does not exist.
    #[error("there is no setting {name} ({origin}){}", hint(nearest.as_deref()))]
    Unknown {
        /// The name with its path, as in `engine.kv.write-buffer`.
        name: String,
        /// The layer.
        origin: Origin,
        /// The most similar name that exists.
        nearest: Option<String>,
    },
    /// A value is not valid for its setting.
    #[error("{name} cannot be {value} ({origin}): {reason}")]
    Unfit {
        /// The setting.
        name: String,
        /// The value, as the user wrote it.
        value: String,
        /// The layer.
        origin: Origin,
        /// Which values are valid.
        reason: String,
    },
}

fn hint(nearest: Option<&str>) -> String {
    nearest.map_or_else(String::new, |name| format!("; did you mean {name}?"))
}

/// The settings of a binary in all layers. The default has no settings.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    defaults: Table,
    table: Table,
    /// The origin of every value that is not a default.
    origins: BTreeMap<String, Origin>,
    removed: &'static [&'static str],
    /// The removed settings that some layer has tried to set.
    ignored: BTreeSet<String>,
}

impl Settings {
    /// Creates the settings with the defaults of `config`.
    pub fn defaults<T: Serialize>(config: &T) -> Settings {
        let table = Table::try_from(config).expect("a configuration is a table of plain values");
        Settings { defaults: table.clone(), table, ..Settings::default() }
    }

    /// Ignores these settings of earlier versions, so that an upgraded server starts with its old file.
    #[must_use]
    pub fn with_removed(self, removed: &'static [&'static str]) -> Settings {
        Settings { removed, ..self }
    }

    /// Returns the removed settings that were ignored.
    pub fn ignored(&self) -> &BTreeSet<String> {
        &self.ignored
    }

    /// Reads the settings of a file, which replace earlier values.
    pub fn merge_file(&mut self, path: &Path) -> Result<(), SettingsError> {
        let unreadable =
            |reason: String| SettingsError::Unreadable { path: path.to_owned(), reason };
        let text = fs::read_to_string(path).map_err(|error| unreadable(error.to_string()))?;
        let table: Table = text.parse().map_err(|error| unreadable(format!("{error}")))?;
        let mut leaves = Vec::new();
        collect(&table, "", &mut leaves);
        for (name, value) in leaves {
            self.set_value(&name, value, Origin::File(path.to_owned()))?;
        }
        Ok(())
    }

    /// Reads the settings in environment variables, which replace earlier values. With the prefix
    /// `TINYKV_`, the variable of `engine.kv.write-buffer` is `TINYKV_ENGINE_KV_WRITE_BUFFER`.
    /// Returns the variables with this prefix that are no settings. They are not an error, because
    /// another application may use them.
    pub fn merge_environment(
        &mut self,
        prefix: &str,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Vec<String>, SettingsError> {
        let names: BTreeMap<String, String> =
            self.names().into_iter().map(|name| (variable(prefix, &name), name)).collect();
        let mut unknown = Vec::new();
        for (variable, text) in variables {
            match names.get(&variable) {
                Some(name) => self.set(name, &text, Origin::Environment(variable))?,
                None if variable.starts_with(prefix) => unknown.push(variable),
                None => {}
            }
        }
        Ok(unknown)
    }

    /// Sets one value from the text of a flag or variable.
    pub fn set(&mut self, name: &str, text: &str, origin: Origin) -> Result<(), SettingsError> {
        let unfit = |reason: &str| SettingsError::Unfit {
            name: name.to_owned(),
            value: format!("{text:?}"),
            origin: origin.clone(),
            reason: reason.to_owned(),
        };
        let value = match self.get(name) {
            Some(Value::Integer(_)) => {
                Value::Integer(text.parse().map_err(|_| unfit("write a whole number"))?)
            }
            Some(Value::Float(_)) => {
                Value::Float(text.parse().map_err(|_| unfit("write a number"))?)
            }
            Some(Value::Boolean(_)) => {
                Value::Boolean(text.parse().map_err(|_| unfit("write true or false"))?)
            }
            Some(Value::Array(_)) => {
                let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
                Value::Array(parts.map(|part| Value::String(part.to_owned())).collect())
            }
            Some(Value::String(_) | Value::Datetime(_) | Value::Table(_)) | None => {
                Value::String(text.to_owned())
            }
        };
        self.set_value(name, value, origin)
    }

    /// Returns the settings as the configuration struct. An error contains the name and the origin
    /// of the invalid value.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, SettingsError> {
        self.table.clone().try_into().map_err(|error| self.locate_error::<T>(&error.to_string()))
    }

    /// Returns the effective settings as a configuration file, with the origin of each value.
    pub fn describe(&self) -> String {
        let mut out = String::new();
        describe(&self.table, "", &self.origins, &mut out);
        out
    }

    /// Returns the names of all settings, with their paths, in order.
    pub fn names(&self) -> Vec<String> {
        let mut leaves = Vec::new();
        collect(&self.table, "", &mut leaves);
        leaves.into_iter().map(|(name, _)| name).collect()
    }

    fn get(&self, name: &str) -> Option<&Value> {
        let mut parts = name.split('.');
        let first = self.table.get(parts.next()?)?;
        parts.try_fold(first, |value, part| value.as_table()?.get(part))
    }

    fn set_value(&mut self, name: &str, value: Value, origin: Origin) -> Result<(), SettingsError> {
        if self.removed.contains(&name) && origin != Origin::Change {
            self.ignored.insert(name.to_owned());
            return Ok(());
        }
        let Some(slot) = self.value_mut(name) else {
            let nearest = nearest(name, &self.names());
            return Err(SettingsError::Unknown { name: name.to_owned(), origin, nearest });
        };
        *slot = value;
        self.origins.insert(name.to_owned(), origin);
        Ok(())
    }

    fn value_mut(&mut self, name: &str) -> Option<&mut Value> {
        let mut parts = name.split('.');
        let first = self.table.get_mut(parts.next()?)?;
        let slot = parts.try_fold(first, |value, part| value.as_table_mut()?.get_mut(part))?;
        (!slot.is_table()).then_some(slot)
    }

    /// Finds the invalid value: together with only the defaults, it still causes the error.
    fn locate_error<T: DeserializeOwned>(&self, reason: &str) -> SettingsError {
        let reason = reason.trim().to_owned();
        for (name, origin) in &self.origins {
            let mut alone = Settings { table: self.defaults.clone(), ..self.clone() };
            let value = self.get(name).expect("a setting with an origin was set").clone();
            *alone.value_mut(name).expect("it has a default") = value.clone();
            if alone.table.try_into::<T>().is_err() {
                let name = name.clone();
                let value = value.to_string();
                return SettingsError::Unfit { name, value, origin: origin.clone(), reason };
            }
        }
        // Each value is valid by itself, so only all of them together cause the error.
        let names: Vec<_> = self.origins.keys().map(String::as_str).collect();
        let name = names.join(", ");
        let value = "this together".to_owned();
        SettingsError::Unfit { name, value, origin: Origin::Default, reason }
    }
}

/// Returns the environment variable of a setting.
fn variable(prefix: &str, name: &str) -> String {
    format!("{prefix}{}", name.replace(['.', '-'], "_").to_uppercase())
}

/// Collects every value that is not a table, with its path.
fn collect(table: &Table, prefix: &str, leaves: &mut Vec<(String, Value)>) {
    for (key, value) in table {
        let name = format!("{prefix}{key}");
        if let Value::Table(table) = value {
            collect(table, &format!("{name}."), leaves);
        } else {
            leaves.push((name, value.clone()));
        }
    }
}

/// TOML requires values before tables.
fn describe(table: &Table, prefix: &str, origins: &BTreeMap<String, Origin>, out: &mut String) {
    for (key, value) in table.iter().filter(|(_, value)| !value.is_table()) {
        let origin = origins.get(&format!("{prefix}{key}")).unwrap_or(&Origin::Default);
        writeln!(out, "{key} = {value}  # {origin}").expect("writing to memory cannot fail");
    }
    for (key, value) in table {
        if let Value::Table(table) = value {
            let name = format!("{prefix}{key}");
            writeln!(out, "\n[{name}]").expect("writing to memory cannot fail");
            describe(table, &format!("{name}."), origins, out);
        }
    }
}

/// Returns the name with the smallest edit distance to `name`, if it is small.
fn nearest(name: &str, names: &[String]) -> Option<String> {
    let last = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
    let cost =
        |other: &String| levenshtein(name, other).min(levenshtein(&last(name), &last(other)) + 1);
    let best = names.iter().min_by_key(|other| cost(other))?;
    (cost(best) <= 1 + name.len() / 3).then(|| best.clone())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use serde::Deserialize;

    use super::*;
    use crate::units::ByteSize;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Config {
        addr: String,
        peers: Vec<String>,
        raft: bool,
        engine: Engine,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Engine {
        write_buffer: ByteSize,
        jobs: u32,
    }

    fn settings() -> Settings {
        Settings::defaults(&Config {
            addr: "127.0.0.1:20160".to_owned(),
            peers: Vec::new(),
            raft: true,
            engine: Engine { write_buffer: ByteSize::mib(64), jobs: 2 },
        })
    }

    fn file(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    fn flag(name: &str) -> Origin {
        Origin::Flag(name.to_owned())
    }

    #[test]
    fn a_removed_setting_is_ignored_at_the_start() {
        let mut settings = settings().with_removed(&["engine.old"]);
        settings.merge_file(file("[engine]\nold = 3\n").path()).unwrap();
        assert!(settings.ignored().contains("engine.old"));
        assert!(settings.set("engine.old", "4", Origin::Change).is_err());
    }

    #[test]
    fn later_layers_override_and_record_origin() {
        let mut settings = settings();
        let file = file("addr = 'a:1'\nraft = false\n[engine]\njobs = 3\n");
        settings.merge_file(file.path()).unwrap();
        let variables = [("TINYKV_ENGINE_WRITE_BUFFER", "32MiB"), ("TINYKV_X", ""), ("PATH", "/")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(settings.merge_environment("TINYKV_", variables).unwrap(), ["TINYKV_X"]);
        settings.set("addr", "b:2", flag("-addr")).unwrap();
        settings.set("peers", "c:3, d:4", flag("--peers")).unwrap();

        let config: Config = settings.read().unwrap();
        let engine = Engine { write_buffer: ByteSize::mib(32), jobs: 3 };
        let peers = vec!["c:3".to_owned(), "d:4".to_owned()];
        assert_eq!(config, Config { addr: "b:2".to_owned(), peers, raft: false, engine });

        let path = file.path().display();
        let expected = format!(
            "addr = \"b:2\"  # from the flag -addr\n\
             peers = [\"c:3\", \"d:4\"]  # from the flag --peers\n\
             raft = false  # from {path}\n\
             \n[engine]\n\
             jobs = 3  # from {path}\n\
             write-buffer = \"32MiB\"  # from the environment: TINYKV_ENGINE_WRITE_BUFFER\n"
        );
        assert_eq!(settings.describe(), expected);
        let mut again = super::tests::settings();
        again.merge_file(self::file(&expected).path()).unwrap();
        assert_eq!(again.read::<Config>().unwrap(), config, "what is printed can be read");
    }

    #[test]
    fn invalid_setting_is_reported_with_origin() {
        let cases: [(&str, &str, &str); 6] = [
            ("adr", "x", "there is no setting adr (from the flag -f); did you mean addr?"),
            ("write-bufer", "1", "did you mean engine.write-buffer?"),
            ("engine", "x", "there is no setting engine"),
            (
                "completely-different",
                "x",
                "there is no setting completely-different (from the flag -f)",
            ),
            ("raft", "maybe", "raft cannot be \"maybe\" (from the flag -f): write true or false"),
            ("engine.jobs", "two", "engine.jobs cannot be \"two\""),
        ];
        for (name, text, message) in cases {
            let error = settings().set(name, text, flag("-f")).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
        let mut settings = settings();
        settings.set("engine.jobs", "4", flag("-j")).unwrap();
        settings.set("engine.write-buffer", "much", flag("-w")).unwrap();
        let error = settings.read::<Config>().unwrap_err().to_string();
        assert!(error.contains("engine.write-buffer cannot be \"much\""), "{error}");
        assert!(error.contains("such as 96MiB"), "{error}");
        settings.set("engine.write-buffer", "1MiB", flag("-w")).unwrap();
        settings.set("engine.jobs", "-1", flag("-j")).unwrap();
        let error = settings.read::<Config>().unwrap_err().to_string();
        assert!(error.contains("engine.jobs cannot be -1 (from the flag -j)"), "{error}");
    }

    #[test]
    fn unreadable_file_is_reported() {
        let error = settings().merge_file(Path::new("missing.toml")).unwrap_err().to_string();
        assert!(error.starts_with("cannot read the configuration missing.toml: "), "{error}");
        let file = file("addr = \n");
        let error = settings().merge_file(file.path()).unwrap_err().to_string();
        assert!(error.contains(file.path().to_str().unwrap()), "{error}");
    }
}
