//! Compiles the .proto files into Rust, with protox instead of protoc.
//!
//! The output is one file for each package, and `descriptors.bin` with the descriptors, for gRPC reflection
//! and for the test that compares them with `wire.txt`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message as _;
use prost_types::FileDescriptorSet;

mod lists;
#[cfg(feature = "grpc")]
mod services;

/// The directories with .proto files.
const DIRECTORIES: [&str; 5] = ["tinykv", "tikv", "tipb", "etcd", "tinykvext"];

/// Large messages that are rarely set. Fields of these types are boxed, so that responses and pairs without
/// an error stay small.
const BOXED: [&str; 2] = [".errorpb.Error", ".kvrpcpb.KeyError"];

/// A `oneof` whose members are boxed. Otherwise a batch of empty requests would take a hundred times more
/// memory than it has bytes on the wire.
const BOXED_ONEOF: &str = ".tikvpb.BatchedRequest.request";

/// Fields whose generated names would be `peer_ur_ls` and `client_ur_ls`, with better names.
const RENAMED: [(&str, &str); 2] = [("peerURLs", "peer_urls"), ("clientURLs", "client_urls")];

fn main() -> Result<(), Box<dyn Error>> {
    let mut descriptors = protox::compile(files()?, ["."])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    fs::write(out.join("lists.rs"), lists::generate(&descriptors)?)?;

    // The following changes concern only the generated Rust code.
    rename(&mut descriptors);
    let mut compiler = prost_build::Config::new();
    compiler.bytes(["."]); // every `bytes` field is a `bytes::Bytes`
    for field in fields_of(&descriptors, &BOXED).into_iter().chain([BOXED_ONEOF.to_owned()]) {
        compiler.boxed(field);
    }
    #[cfg(feature = "grpc")]
    compiler.service_generator(Box::new(services::Generator::default()));
    compiler.compile_fds(descriptors)?;
    Ok(())
}

/// Returns all .proto files. They are sorted, because the order of a directory differs between machines.
#[expect(clippy::print_stdout, reason = "this is how a build script speaks to Cargo")]
fn files() -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut files = Vec::new();
    for directory in DIRECTORIES {
        println!("cargo::rerun-if-changed={directory}");
        for entry in fs::read_dir(Path::new(directory))? {
            files.push(entry?.path());
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the paths of all fields of these types. The compiler ignores repeated fields, which are behind a
/// pointer already.
fn fields_of(descriptors: &FileDescriptorSet, types: &[&str]) -> Vec<String> {
    let mut paths = Vec::new();
    for file in &descriptors.file {
        for message in &file.message_type {
            for field in message.field.iter().filter(|field| types.contains(&field.type_name())) {
                paths.push(format!(".{}.{}.{}", file.package(), message.name(), field.name()));
            }
        }
    }
    paths
}

/// Renames the fields of `RENAMED`.
fn rename(descriptors: &mut FileDescriptorSet) {
    let messages = descriptors.file.iter_mut().flat_map(|file| &mut file.message_type);
    for field in messages.flat_map(|message| &mut message.field) {
        if let Some((_, better)) = RENAMED.iter().find(|(name, _)| *name == field.name()) {
            field.name = Some((*better).to_owned());
        }
    }
}
