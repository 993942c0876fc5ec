//! The agreement of all schedulers of `join` that the first one forms a cluster.
//!
//! It is not enough that the others are blank. They stay blank if they fail to join, while the first one serves. If that
//! one then lost its disk, it would form a second cluster. So it proposes a random number, and forms the cluster only
//! when all others have persisted it. Each scheduler agrees to one number in its life.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use util::Rng;

/// The file with the number.
const CREATION: &str = "creation";

/// The number of a scheduler that has not agreed.
const NONE: u64 = 0;

/// The creation of a cluster to which this scheduler has agreed.
pub(super) struct Agreement {
    directory: PathBuf,
    creation: u64,
}

impl Agreement {
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let creation = match fs::read_to_string(directory.join(CREATION)) {
            // A number that a crash has left empty was never reported.
            Ok(text) => text.parse().unwrap_or(NONE),
            Err(error) if error.kind() == io::ErrorKind::NotFound => NONE,
            Err(error) => return Err(error),
        };
        Ok(Agreement { directory: directory.to_owned(), creation })
    }

    pub(super) fn creation(&self) -> u64 {
        self.creation
    }

    /// Proposes a creation. `others` has the URL and the number of each other scheduler. Returns why the cluster may not
    /// be formed yet.
    pub(super) fn propose(
        &mut self,
        others: &[(&str, u64)],
        rng: &mut Rng,
    ) -> io::Result<Option<String>> {
        if let Some((url, _)) = others.iter().find(|(_, it)| ![NONE, self.creation].contains(it)) {
            return Ok(Some(format!(
                "{url} has agreed to an earlier cluster, whose data this scheduler does not have; mount its old \
                 data directory, or rebuild the metadata as docs/operate/recover.md says"
            )));
        }
        let Some((url, _)) = others.iter().find(|(_, it)| *it == NONE) else { return Ok(None) };
        self.agree(rng.next_u64())?;
        Ok(Some(format!("{url} has not agreed to a new cluster yet; it must reach this scheduler")))
    }

    /// Agrees to the first creation that another scheduler reports.
    pub(super) fn accept(&mut self, others: &[(&str, u64)]) -> io::Result<()> {
        let proposed = others.iter().find(|(_, it)| *it != NONE);
        proposed.map_or(Ok(()), |(_, creation)| self.agree(*creation))
    }

    fn agree(&mut self, creation: u64) -> io::Result<()> {
        if self.creation != NONE {
            return Ok(());
        }
        let file = self.directory.join(CREATION);
        fs::write(&file, creation.to_string())?;
        for path in file.ancestors().take(3) {
            File::open(path)?.sync_all()?;
        }
        self.creation = creation;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_founder_with_its_first_directory_gets_the_agreement() {
        let [first, wiped, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let open = |home: &tempfile::TempDir| Agreement::open(home.path()).unwrap();
        let mut rng = Rng::new(1);
        // Each call is a new process.
        let mut propose = |founder| {
            let obstacle = open(founder).propose(&[("other", open(&other).creation())], &mut rng);
            open(&other).accept(&[("founder", open(founder).creation())]).unwrap();
            obstacle.unwrap()
        };
        assert!(propose(&first).unwrap().contains("has not agreed"));
        for _ in 0..2 {
            assert_eq!(propose(&first), None);
            assert!(propose(&wiped).unwrap().contains("an earlier cluster"));
        }
    }
}
