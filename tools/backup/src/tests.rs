//! The format, on temporary directories.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use proptest::prelude::*;

use crate::data_file::Pair;
use crate::directory::{NewDirectory, open, read};
use crate::location::Location;
use crate::manifest::{Checkpoint, with_newer_version};
use crate::{Error, Manifest, Restored, chain, check};

fn at(path: impl AsRef<Path>) -> Location {
    Location::local(path.as_ref())
}

fn begin(location: &Location) -> crate::Result<NewDirectory> {
    NewDirectory::create(location, &Checkpoint::default())
}

/// Writes a backup with one file for each list of pairs.
pub(crate) fn write(path: &Path, files: &[Vec<Pair>]) -> Manifest {
    let directory = begin(&at(path)).unwrap();
    let write = |pairs: &Vec<Pair>| {
        let mut writer = directory.data_file().unwrap();
        writer.add(pairs).unwrap();
        writer.finish().unwrap()
    };
    let files = files.iter().map(write).collect();
    let manifest = Manifest { cluster: 1, timestamp: 7, files, ..Manifest::default() };
    directory.complete(&manifest).unwrap();
    manifest
}

fn pair(key: &str, value: Vec<u8>) -> Pair {
    (key.to_owned().into(), value.into())
}

pub(crate) fn sample() -> Vec<Vec<Pair>> {
    // The value of `b` fills a block of its own.
    let first = vec![pair("a", vec![]), pair("b", vec![9; 1 << 20]), pair("c\0", vec![1, 2])];
    vec![first, vec![pair("d", vec![3; 100])]]
}

fn rejection<T: std::fmt::Debug>(result: crate::Result<T>) -> String {
    match result.unwrap_err() {
        Error::Rejected { what, advice } => format!("{what}; {advice}"),
        error @ (Error::Cluster(_)
        | Error::Lines { .. }
        | Error::SnapshotLost(_)
        | Error::Corrupt(_)) => panic!("{error}"),
    }
}

#[test]
fn a_backup_is_read_as_it_was_written() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let manifest = write(&path, &sample());
    assert_eq!(open(&at(&path)).unwrap(), manifest);
    assert_eq!((manifest.pairs(), manifest.files[0].last.0.as_ref()), (4, &b"c\0"[..]));
    for (file, pairs) in manifest.files.iter().zip(sample()) {
        assert_eq!(read(&at(&path), file).unwrap().concat(), pairs);
    }
    assert_eq!(read(&at(&path), &manifest.files[0]).unwrap().len(), 2, "blocks");
    assert_eq!(check(&at(&path)).unwrap(), Restored { manifest, backups: 1, missing: Vec::new() });
    for entry in fs::read_dir(&path).unwrap() {
        let mode = entry.unwrap().metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn only_a_new_or_empty_directory_is_used() {
    let home = tempfile::tempdir().unwrap();
    let create = |name: &str| rejection(begin(&at(home.path().join(name))).map(drop));
    fs::create_dir(home.path().join("empty")).unwrap();
    write(&home.path().join("empty"), &sample());
    assert!(create("empty").contains("contains a backup"));
    fs::create_dir(home.path().join("photos")).unwrap();
    fs::write(home.path().join("photos/cat.jpg"), "cat").unwrap();
    assert!(create("photos").contains("files that are not a backup"));
    assert!(create("photos/cat.jpg").contains("cannot use the directory"));
    assert!(create("photos/cat.jpg/backup").contains("cannot create the directory"));
    assert!(create("unmounted/backup").contains("its disk is mounted"));
    assert!(rejection(open(&at(home.path().join("photos")))).contains("contains no backup"));
}

#[test]
fn an_interrupted_backup_is_incomplete() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let directory = begin(&at(&path)).unwrap();
    directory.data_file().unwrap().add(&sample()[0]).unwrap();
    drop(directory);
    for rejected in [rejection(open(&at(&path))), rejection(begin(&at(&path)).map(drop))] {
        assert!(rejected.contains("incomplete backup; if no backup is running"), "{rejected}");
    }
}

#[test]
fn only_the_last_process_completes_a_backup() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let manifest = Manifest::default();
    let checkpoint = Checkpoint::default();
    let first = begin(&at(&path)).unwrap();
    first.record(&checkpoint).unwrap();
    // It was killed while it wrote the manifest.
    fs::write(path.join("manifest.new"), "tinykv-ba").unwrap();
    let taken = Checkpoint { owner: 1, ..NewDirectory::checkpoint(&at(&path)).unwrap() };
    first.data_file().unwrap().add(&sample()[0]).unwrap();
    let second = NewDirectory::take_over(&at(&path), &taken).unwrap();
    assert!(!path.join("000001.data").exists());
    for rejected in [rejection(first.record(&checkpoint)), rejection(first.complete(&manifest))] {
        assert!(rejected.contains("another process continues"), "{rejected}");
    }
    second.complete(&manifest).unwrap();
    assert_eq!(open(&at(&path)).unwrap(), manifest);
    assert_eq!(fs::read_dir(&path).unwrap().count(), 1);
    assert!(
        rejection(NewDirectory::take_over(&at(&path), &taken).map(drop))
            .contains("a complete backup")
    );
}

#[test]
fn a_backup_fails_if_another_one_has_replaced_its_directory() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let run = |owner: u8| {
        let checkpoint = Checkpoint { owner: owner.into(), ..Checkpoint::default() };
        let directory = NewDirectory::create(&at(&path), &checkpoint).unwrap();
        let mut writer = directory.data_file().unwrap();
        writer.add(&[pair("a", vec![owner])]).unwrap();
        (directory, Manifest { files: vec![writer.finish().unwrap()], ..Manifest::default() })
    };
    let (first, lost) = run(1);
    fs::remove_dir_all(&path).unwrap();
    let (second, manifest) = run(2);
    assert!(rejection(first.complete(&lost)).contains("another process"));
    assert!(rejection(second.complete(&lost)).contains("cannot be read back"));
    second.complete(&manifest).unwrap();
    assert!(is_intact(&path));
}

#[test]
fn a_directory_that_disappears_is_an_error() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let directory = begin(&at(&path)).unwrap();
    fs::remove_dir_all(&path).unwrap();
    let manifest = Manifest::default();
    for rejected in
        [rejection(directory.data_file().map(drop)), rejection(directory.complete(&manifest))]
    {
        assert!(rejected.contains("its disk is mounted"), "{rejected}");
    }
}

#[test]
fn a_manifest_of_a_newer_version_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("manifest"), with_newer_version("a form\nthat is unknown")).unwrap();
    assert!(rejection(open(&at(home.path()))).contains("does not read"));
}

#[test]
fn a_missing_or_truncated_file_is_named() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let manifest = write(&path, &sample());
    let second = path.join("000002.data");
    let corrupt = || {
        let corrupt = check(&at(&path)).unwrap().missing;
        corrupt.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    fs::write(&second, "").unwrap();
    let length = manifest.files[1].bytes;
    assert_eq!(
        corrupt(),
        [format!("the file backup/000002.data is corrupt: it has 0 bytes, not {length}")]
    );
    fs::remove_file(&second).unwrap();
    assert!(corrupt()[0].contains("000002.data is corrupt: No such file"), "{:?}", corrupt());
}

/// Returns whether there is no error.
fn is_intact(path: &Path) -> bool {
    check(&at(path)).is_ok_and(|checked| checked.missing.is_empty())
}

#[test]
fn every_corrupt_byte_is_detected() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let small = [vec![pair("a", vec![]), pair("b", vec![1])], vec![pair("c", vec![2; 30])]];
    write(&path, &small);
    assert!(is_intact(&path));
    let names = prop::sample::select(vec!["manifest", "000001.data", "000002.data"]);
    let location = any::<prop::sample::Index>();
    let config = ProptestConfig::with_cases(512);
    proptest!(config, |(name in names, location in location, change in any::<u8>())| {
        let file = path.join(name);
        let intact = fs::read(&file).unwrap();
        let location = location.index(intact.len());
        let mut corrupt = intact.clone();
        corrupt[location] ^= change;
        if change == 0 {
            corrupt.truncate(location);
        }
        fs::write(&file, corrupt).unwrap();
        let is_found = !is_intact(&path);
        fs::write(&file, intact).unwrap();
        prop_assert!(is_found, "byte {location} of {name}");
    });
}

/// Writes a full backup and two incremental ones, and returns their manifests.
fn write_chain(home: &Path, names: [&str; 3]) -> Vec<Manifest> {
    let mut since = None;
    let mut manifests = Vec::new();
    for (name, timestamp) in names.into_iter().zip(7..) {
        let path = home.join(name);
        let directory = begin(&at(&path)).unwrap();
        let mut writer = directory.data_file().unwrap();
        writer.add(&[pair("a", vec![1])]).unwrap();
        let mut file = writer.finish().unwrap();
        file.is_deleted = since.is_some();
        let manifest = Manifest { timestamp, since, files: vec![file], ..Manifest::default() };
        directory.complete(&manifest).unwrap();
        since = Some(chain::Link { location: at(path), manifest: manifest.clone() }.as_base());
        manifests.push(manifest);
    }
    manifests
}

#[test]
fn an_incremental_backup_is_read_with_those_before_it() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name);
    let manifests = write_chain(home.path(), ["monday", "tuesday", "wednesday"]);
    assert_eq!((manifests[2].pairs(), manifests[2].deleted()), (0, 1));
    let read = |name: &str| {
        let links = chain::open(&at(path(name)))?;
        Ok::<_, Error>(links.into_iter().map(|link| link.manifest).collect::<Vec<_>>())
    };
    assert_eq!(read("wednesday").unwrap(), manifests);
    assert_eq!(read("monday").unwrap(), manifests[..1]);
    let first_line = |name: &str| fs::read_to_string(path(name).join("manifest")).unwrap();
    assert!(first_line("monday").starts_with("tinykv-backup 3 "), "older binaries reject it");
    assert!(first_line("tuesday").starts_with("tinykv-backup 3 "), "older binaries reject it");

    fs::rename(path("monday"), path("renamed")).unwrap();
    assert_eq!(read("wednesday").unwrap(), manifests, "the name does not matter");

    // One corrupt byte in the middle of the chain.
    let file = path("tuesday/000001.data");
    let mut content = fs::read(&file).unwrap();
    content[9] ^= 1;
    fs::write(&file, content).unwrap();
    let checked = check(&at(path("wednesday"))).unwrap();
    assert_eq!((checked.backups, checked.missing.len()), (3, 1));
    assert!(checked.missing[0].to_string().starts_with("the file tuesday/000001.data is corrupt"));
    assert!(check(&at(path("renamed"))).unwrap().missing.is_empty());
}

#[test]
fn a_missing_backup_of_a_chain_is_named() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name);
    write_chain(home.path(), ["monday", "tuesday", "wednesday"]);
    fs::rename(path("tuesday"), path("moved")).unwrap();
    let parent = tempfile::tempdir().unwrap();
    fs::rename(path("moved"), parent.path().join("tuesday")).unwrap();
    let missing = rejection(chain::open(&at(path("wednesday"))));
    assert!(missing.contains("since the backup tuesday, which is missing"), "{missing}");
    assert!(missing.contains("put a copy of tuesday into"), "{missing}");

    // Another backup with the same name does not take its place.
    write(&path("tuesday"), &sample());
    let missing = rejection(chain::open(&at(path("wednesday"))));
    assert!(missing.contains("another backup in its place"), "{missing}");
    fs::write(path("tuesday/manifest"), "corrupt").unwrap();
    let missing = rejection(chain::open(&at(path("wednesday"))));
    assert!(missing.contains("tuesday/manifest is corrupt"), "{missing}");
}

#[test]
fn incremental_backup_must_be_next_to_its_base() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name);
    write(&path("monday"), &sample());
    fs::create_dir(path("other")).unwrap();
    chain::check_same_parent(&at(path("tuesday")), &at(path("monday"))).unwrap();
    let rejected =
        rejection(chain::check_same_parent(&at(path("other/tuesday")), &at(path("monday"))));
    assert!(rejected.contains("in different directories"), "{rejected}");
    let rejected = rejection(chain::check_same_parent(&at(path("tuesday")), &at(path("away"))));
    assert!(rejected.contains("its disk is mounted"), "{rejected}");
}
