//! `scripts/c++` compiles a library of many files as a few units, and file by file where a unit cannot be compiled.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::root;

/// The functions of a library are in nine files. The fifth one has an inner loop, and is optimised.
fn source(number: usize) -> String {
    if number == 5 { "db/memtable.cc".to_owned() } else { format!("db/f{number}.cc") }
}

/// Creates a library with the layout of the RocksDB crate. Two files cannot share a unit if they
/// `collide`. All files contain a function that says whether the compiler has optimised it.
fn library(directory: &Path, collide: bool) {
    fs::create_dir_all(directory.join("rocksdb/db")).expect("a new directory");
    let shared = "#pragma once\n\
        #ifdef __OPTIMIZE__\n\
        __attribute__((noinline)) inline int optimised() { return 1; }\n\
        #else\n\
        __attribute__((noinline)) inline int optimised() { return 0; }\n\
        #endif\n";
    fs::write(directory.join("shared.h"), shared).expect("a new file");
    let mut list = String::from("util/build_version.cc\n");
    for number in 1..10 {
        let own = if collide { format!("static char own[{number}];") } else { String::new() };
        let text = format!(
            "#include \"shared.h\"\n{own} int f{number}() {{ return {number} * optimised(); }}\n"
        );
        fs::write(directory.join("rocksdb").join(source(number)), text).expect("a new file");
        writeln!(list, "{}", source(number)).expect("writing to a string cannot fail");
    }
    fs::write(directory.join("rocksdb_lib_sources.txt"), list).expect("a new file");
}

/// Compiles a file as the crate does, and returns the size of the object.
fn compile(directory: &Path, source: &str, object: &str) -> u64 {
    let mut command = Command::new(root().join("scripts/c++"));
    command.args(["-O1", "-I", ".", "-o", object, "-c", source]).current_dir(directory);
    command.env("PROFILE", "debug");
    let output = command.output().expect("the script is there");
    assert!(output.status.success(), "{source}: {}", String::from_utf8_lossy(&output.stderr));
    fs::metadata(directory.join(object)).expect("the object was written").len()
}

#[test]
fn every_function_of_the_library_is_in_its_units() {
    for collide in [false, true] {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path();
        library(directory, collide);
        let objects: Vec<String> = (1..10).map(|number| format!("an object {number}.o")).collect();
        let sizes: Vec<u64> = (1..10)
            .map(|number| {
                let source = format!("rocksdb/{}", source(number));
                compile(directory, &source, &objects[number - 1])
            })
            .collect();
        assert!(sizes[1..].iter().all(|size| *size < sizes[0]), "empty objects: {sizes:?}");

        // A program that calls all of them finds all of them, each once, and the optimised form of what they share.
        let calls: Vec<String> = (1..10).map(|number| format!("f{number}()")).collect();
        let declared = calls.join(", ");
        let main = format!("int {declared};\nint main() {{ return {}; }}\n", calls.join(" + "));
        fs::write(directory.join("main.cc"), main).unwrap();
        let mut link = Command::new(root().join("scripts/c++"));
        link.args(["-o", "all"]).args(&objects).arg("main.cc").current_dir(directory);
        assert!(link.status().unwrap().success(), "collide: {collide}");
        let status = Command::new(directory.join("all")).status().unwrap();
        assert_eq!(status.code(), Some(45), "one to nine");
    }
}

#[test]
fn builds_with_equal_flags_share_compiled_units() {
    let home = tempfile::tempdir().unwrap();
    library(home.path(), false);
    let compiles = |build: u32, flag: &str| {
        let out = home.path().join(format!("debug/build/librocksdb-sys/{build}/out"));
        fs::create_dir_all(&out).unwrap();
        let mut command = Command::new(root().join("scripts/c++"));
        command.args([flag, "-I", ".", "-o"]).arg(out.join("a.o")).args(["-c", "rocksdb/db/f1.cc"]);
        command.current_dir(home.path()).output().unwrap().status.success()
    };
    assert!(compiles(1, "-O1"));
    // From now on, the compiler would fail.
    fs::remove_file(home.path().join("shared.h")).unwrap();
    assert!(compiles(2, "-O1"));
    assert!(!compiles(3, "-O2"));
}
