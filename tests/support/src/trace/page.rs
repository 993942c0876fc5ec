//! Writes a recording as a page.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::shell::page_of;
use super::{Event, Recording, What};

/// What a page says about its run.
#[derive(Clone, Copy, Debug)]
pub struct Page<'a> {
    /// The name of the file, without its extension.
    pub name: &'a str,
    /// The result of the run.
    pub headline: &'a str,
    /// The command that replays the run.
    pub replay: &'a str,
    /// What a lane shows: a `store`, or a `node` of a single group.
    pub noun: &'a str,
}

impl Page<'_> {
    /// Writes the page into `traces` in the target directory. Returns a line that says where it is, or why it is not
    /// there: the failure of a test matters more than that of its page.
    pub fn write(&self, recording: &Recording) -> String {
        let path = self.path();
        match self.create(recording) {
            Ok(_) => format!("open in a browser: {}", path.display()),
            Err(error) => format!("cannot write {}: {error}", path.display()),
        }
    }

    pub(super) fn path(&self) -> PathBuf {
        directory().join(format!("{}.html", self.name))
    }

    /// Writes the page. The caller may append the [`row`] of each further event.
    pub(super) fn create(&self, recording: &Recording) -> io::Result<File> {
        let path = self.path();
        fs::create_dir_all(path.parent().expect("it is in a directory"))?;
        let mut file = File::create(path)?;
        file.write_all(self.html(recording).as_bytes())?;
        Ok(file)
    }

    pub(crate) fn html(&self, recording: &Recording) -> String {
        let events: String =
            recording.first_peers.values().chain(&recording.events).map(row).collect();
        let [name, headline, replay, noun] =
            [self.name, self.headline, self.replay, self.noun].map(quoted);
        let dropped = recording.dropped;
        let opens_at =
            recording.opens_at.map_or("null".to_owned(), |at| at.as_micros().to_string());
        page_of(&format!(
            "{{\"name\":{name},\"headline\":{headline},\"replay\":{replay},\"noun\":{noun},\
             \"dropped\":{dropped},\"opensAt\":{opens_at}}}\n{events}"
        ))
    }
}

/// Returns the directory of all pages.
pub(super) fn directory() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the workspace");
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or("target".into(), PathBuf::from);
    root.join(target).join("traces")
}

/// Returns an event as a line with a JSON array.
pub(super) fn row(event: &Event) -> String {
    let rest = match &event.what {
        What::Text(kind) => quoted(&format!("{kind:?}").to_lowercase()),
        What::Message { region, from, to, is_lost } => {
            let kind = if *is_lost { "lost" } else { "message" };
            format!("\"{kind}\",{region},{from},{to}")
        }
        What::Peer { region, store, terms } => format!("\"peer\",{region},{store},{terms:?}"),
        What::Disk { region, store, first, terms } => {
            format!("\"save\",{region},{store},{terms:?},{first}")
        }
        What::Key(key) => format!("\"key\",null,{}", quoted(key)),
        What::Lane { name, look } => format!("\"lane\",null,{},{}", quoted(name), quoted(look)),
    };
    format!("[{},{},{rest}]\n", event.at.as_micros(), quoted(&event.text))
}

/// Returns a JSON string. A `<` is escaped, because it could end the script.
fn quoted(text: &str) -> String {
    let mut json = String::from('"');
    for character in text.chars() {
        if matches!(character, '"' | '\\' | '<' | '\0'..' ') {
            write!(json, "\\u{:04x}", u32::from(character)).expect("a string takes all text");
        } else {
            json.push(character);
        }
    }
    json + "\""
}
