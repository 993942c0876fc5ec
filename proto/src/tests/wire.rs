//! Compares the compiled .proto files with the golden file `proto/wire.txt`, which has one line for each message, field,
//! enum value and RPC. A changed line there is a breaking change of the protocol or of the data format.
//!
//! `UPDATE_GOLDENFILES=1` writes the new listing; review the difference like code.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    MethodDescriptorProto,
};

use crate::FILE_DESCRIPTOR_SET;

/// Names, such as `field metapb.Peer.id`, and their definitions, such as `1 uint64`.
type Facts = BTreeMap<String, String>;

#[test]
fn descriptors_match_the_golden_listing() {
    let line = |(name, value): (String, String)| format!("{name} {value}").trim_end().to_owned();
    let lines: Vec<String> = facts().into_iter().map(line).collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("wire.txt");
    if env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        fs::write(&path, lines.join("\n") + "\n").unwrap();
    }
    let golden = fs::read_to_string(&path).unwrap();
    let golden: Vec<String> = golden.lines().map(str::to_owned).collect();
    let removed: Vec<_> = golden.iter().filter(|line| !lines.contains(line)).collect();
    let added: Vec<_> = lines.iter().filter(|line| !golden.contains(line)).collect();
    assert!(removed.is_empty(), "the .proto files no longer have {removed:#?}");
    assert!(added.is_empty(), "wire.txt lacks {added:#?}; run with UPDATE_GOLDENFILES=1");
}

/// Returns all facts of the .proto files of this crate.
fn facts() -> Facts {
    let set =
        FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("our own build script wrote it");
    let mut facts = Facts::new();
    for file in &set.file {
        let package = file.package();
        let syntax = if file.syntax().is_empty() { "proto2" } else { file.syntax() };
        facts.insert(format!("package {package}"), syntax.to_owned());
        for message in &file.message_type {
            add_message(&mut facts, package, message);
        }
        for one in &file.enum_type {
            add_enum(&mut facts, package, one);
        }
        for service in &file.service {
            for method in &service.method {
                let path = format!("rpc /{package}.{}/{}", service.name(), method.name());
                facts.insert(path, signature(method));
            }
        }
        assert!(file.extension.is_empty(), "{} has an extension", file.name());
    }
    facts
}

/// Adds a message with its fields and nested types.
fn add_message(facts: &mut Facts, scope: &str, message: &DescriptorProto) {
    let name = format!("{scope}.{}", message.name());
    let ranges = message.reserved_range.iter().map(|range| (range.start(), range.end() - 1));
    facts.insert(format!("message {name}"), reserved(ranges, &message.reserved_name));
    for field in &message.field {
        facts.insert(format!("field {name}.{}", field.name()), field_type(message, field));
    }
    for nested in &message.nested_type {
        add_message(facts, &name, nested);
    }
    for nested in &message.enum_type {
        add_enum(facts, &name, nested);
    }
    assert!(message.extension_range.is_empty(), "{name} can be extended");
}

/// Adds an enum with its values.
fn add_enum(facts: &mut Facts, scope: &str, one: &EnumDescriptorProto) {
    let name = format!("{scope}.{}", one.name());
    // The reserved ranges of an enum include their end, unlike those of a message.
    let ranges = one.reserved_range.iter().map(|range| (range.start(), range.end()));
    facts.insert(format!("enum {name}"), reserved(ranges, &one.reserved_name));
    for value in &one.value {
        facts.insert(format!("value {name}.{}", value.name()), value.number().to_string());
    }
}

/// Returns for example `reserved 3, 6-9, old`. The ranges include both ends.
fn reserved(ranges: impl Iterator<Item = (i32, i32)>, names: &[String]) -> String {
    let ranges =
        ranges.map(
            |(first, last)| {
                if first == last { first.to_string() } else { format!("{first}-{last}") }
            },
        );
    let list: Vec<String> = ranges.chain(names.iter().cloned()).collect();
    if list.is_empty() { String::new() } else { format!("reserved {}", list.join(", ")) }
}

/// Returns for example `5 repeated metapb.Peer` or `4 int64 in target_union`.
fn field_type(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let label = match field.label() {
        Label::Optional if field.proto3_optional() => "optional ",
        Label::Optional => "",
        Label::Required => "required ",
        Label::Repeated => "repeated ",
    };
    let type_name = if matches!(field.r#type(), Type::Message | Type::Enum) {
        field.type_name().trim_start_matches('.').to_owned()
    } else {
        field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase()
    };
    let oneof = field.oneof_index.map_or(String::new(), |index| {
        let index = usize::try_from(index).expect("an index");
        format!(" in {}", message.oneof_decl[index].name())
    });
    // A star marks options, such as [packed = false] or [default = 1].
    let options = if field.options.is_some() || field.default_value.is_some() { " *" } else { "" };
    format!("{} {label}{type_name}{oneof}{options}", field.number())
}

/// Returns for example `bidi stream schedulerpb.TsoRequest -> schedulerpb.TsoResponse`.
fn signature(method: &MethodDescriptorProto) -> String {
    let kind = match (method.client_streaming(), method.server_streaming()) {
        (false, false) => "unary",
        (true, false) => "client stream",
        (false, true) => "server stream",
        (true, true) => "bidi stream",
    };
    let bare = |name: &str| name.trim_start_matches('.').to_owned();
    format!("{kind} {} -> {}", bare(method.input_type()), bare(method.output_type()))
}
