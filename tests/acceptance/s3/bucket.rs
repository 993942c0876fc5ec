//! The bucket, on a server in this process.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backup::Location;
use backup::location::{Entry, Files};
use backup::s3::{Bucket, explain};
use object_store::aws::AmazonS3Builder;
use util::clock::{Clock as _, SystemClock};

use super::server::{BUCKET, KEY_ID, SECRET, Server};

fn bucket(server: &Server, name: &str, secret: &str) -> Bucket {
    let builder = AmazonS3Builder::new().with_endpoint(server.endpoint()).with_allow_http(true);
    let builder = builder.with_access_key_id(KEY_ID).with_secret_access_key(secret);
    Bucket::new(builder, name).unwrap()
}

fn create(files: &dyn Files, file: &Path, content: &str) -> std::io::Result<()> {
    let mut new = files.create(file)?;
    new.write_all(content.as_bytes())?;
    new.finish()
}

/// Returns the names in a directory, with a slash after those of directories.
fn names(files: &dyn Files, directory: &Path) -> BTreeSet<String> {
    let entries = files.list(directory).unwrap();
    let name = |entry: &Entry| {
        entry.name.to_str().unwrap().to_owned() + if entry.is_directory { "/" } else { "" }
    };
    entries.iter().map(name).collect()
}

#[test]
fn a_bucket_behaves_like_a_disk() {
    let home = tempfile::tempdir().unwrap();
    let server = Server::start();
    let in_s3 = Arc::new(bucket(&server, BUCKET, SECRET));
    for location in [Location::local(home.path()), Location::new(in_s3, format!("s3://{BUCKET}"))] {
        let files = location.files();
        let directory = location.path().join("monday");
        let path = |name: &str| directory.join(name);
        let kind = |error: std::io::Error| error.kind();
        files.create_directory(&directory).unwrap();
        create(files, &path("a"), "one").unwrap();
        assert_eq!(create(files, &path("a"), "two").map_err(kind), Err(ErrorKind::AlreadyExists));
        assert_eq!(files.create_directory(&directory).map_err(kind), Err(ErrorKind::AlreadyExists));
        assert_eq!(
            (files.length(&path("a")).unwrap(), files.read(&path("a")).unwrap()),
            (3, "one".into())
        );
        files.rename(&path("a"), &path("b c")).unwrap();
        assert_eq!(files.read(&path("b c")).unwrap(), "one");
        for missing in [
            files.read(&path("a")).map(drop),
            files.length(&path("a")).map(drop),
            files.rename(&path("a"), &path("b c")),
        ] {
            assert_eq!(missing.map_err(kind), Err(ErrorKind::NotFound));
        }
        assert_eq!(names(files, &directory), BTreeSet::from(["b c".to_owned()]));
        assert_eq!(names(files, location.path()), BTreeSet::from(["monday/".to_owned()]));
        let dots = files.real_path(&directory.join(".")).unwrap();
        assert_eq!(dots, files.real_path(location.path()).unwrap().join("monday"));

        let lock = files.lock(&path("lock")).unwrap();
        assert_eq!(files.lock(&path("lock")).map(drop).map_err(kind), Err(ErrorKind::WouldBlock));
        drop(lock);
        drop(files.lock(&path("lock")).unwrap());
        let _ = files.remove(&path("lock"));
        files.remove(&path("b c")).unwrap();
        files.remove_directory(&directory).unwrap();
        assert_eq!(names(files, location.path()), BTreeSet::new());
    }
}

#[test]
fn a_large_object_is_sent_in_parts_and_appears_at_its_end() {
    let server = Server::start();
    let bucket = bucket(&server, BUCKET, SECRET);
    let path = Path::new("s3://backups/monday/000001.data");
    let blocks: Vec<Vec<u8>> = (0..20).map(|number| vec![number; 1 << 20]).collect();
    for is_finished in [false, true] {
        let mut file = bucket.create(path).unwrap();
        for block in &blocks {
            file.write_all(block).unwrap();
        }
        assert_eq!(bucket.read(path).unwrap_err().kind(), ErrorKind::NotFound);
        if is_finished {
            file.finish().unwrap();
        }
    }
    assert!(bucket.read(path).unwrap() == blocks.concat());
}

#[test]
fn a_lock_whose_owner_was_killed_is_taken_over_after_half_an_hour() {
    let server = Server::start();
    let bucket = bucket(&server, BUCKET, SECRET);
    let path = Path::new("s3://backups/.lock");
    create(&bucket, path, "the process that was killed").unwrap();
    let age = |minutes| {
        let time = SystemClock.wall().checked_sub(Duration::from_mins(minutes)).unwrap();
        let object = File::options().write(true).open(server.file(".lock")).unwrap();
        object.set_modified(std::time::UNIX_EPOCH + time).unwrap();
    };
    age(29);
    assert_eq!(bucket.lock(path).map(drop).unwrap_err().kind(), ErrorKind::WouldBlock);
    age(31);
    let lock = bucket.lock(path).unwrap();
    assert_eq!(bucket.lock(path).map(drop).unwrap_err().kind(), ErrorKind::WouldBlock);
    drop(lock);
    assert!(!fs::exists(server.file(".lock")).unwrap());
}

#[test]
fn errors_say_what_the_server_rejects() {
    let server = Server::start();
    let path = |bucket: &str| format!("s3://{bucket}/monday");
    for (name, secret, kind, words) in [
        ("missing", SECRET, ErrorKind::InvalidInput, "NoSuchBucket"),
        (BUCKET, "wrong", ErrorKind::PermissionDenied, "SignatureDoesNotMatch"),
    ] {
        let error = bucket(&server, name, secret).list(path(name).as_ref()).unwrap_err();
        assert_eq!(error.kind(), kind);
        assert!(error.to_string().starts_with(words), "{error}");
    }
    let source = "Error performing PUT http://169.254.169.254/latest/api/token".into();
    let without_key = explain(&object_store::Error::Generic { store: "S3", source });
    assert!(without_key.to_string().starts_with("AWS_ACCESS_KEY_ID is not set"));
    let other = bucket(&server, BUCKET, SECRET).read(path("other").as_ref()).unwrap_err();
    assert_eq!(other.to_string(), "it is not in the bucket backups");
    for path in ["s3://", "s3://b/../c"] {
        let rejected = Location::open(path.as_ref()).unwrap_err().to_string();
        assert!(rejected.contains("the form s3://BUCKET/DIRECTORY"), "{rejected}");
    }
}
