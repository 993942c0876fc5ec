//! Generates the tables of `src/lists.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

/// The fields of each message, by the full name of the message.
type Messages<'a> = BTreeMap<String, &'a [FieldDescriptorProto]>;

/// Returns a table for each message that contains a list, and a function that finds the table of an RPC.
pub(crate) fn generate(descriptors: &FileDescriptorSet) -> Result<String, fmt::Error> {
    let mut messages = Messages::new();
    for file in &descriptors.file {
        collect(&format!(".{}", file.package()), &file.message_type, &mut messages);
    }
    let names = with_lists(&messages);
    let mut text = String::new();
    for name in &names {
        let mut inner = String::new();
        let mut numbers = Vec::new();
        for field in messages[name] {
            let is_number = !matches!(field.r#type(), Type::Message | Type::Bytes | Type::String);
            if names.contains(field.type_name()) {
                write!(inner, "({}, &{}), ", field.number(), table(field.type_name()))?;
            } else if is_number && field.label() == Label::Repeated {
                numbers.push(field.number());
            }
        }
        let fields = format!("messages: &[{inner}], numbers: &{numbers:?}");
        writeln!(text, "static {}: Lists = Lists {{ {fields} }};", table(name))?;
    }
    text.push_str("pub(super) fn find(path: &str) -> Option<&'static Lists> { match path {\n");
    for file in &descriptors.file {
        for service in &file.service {
            for call in service.method.iter().filter(|call| names.contains(call.input_type())) {
                let path = format!("/{}.{}/{}", file.package(), service.name(), call.name());
                writeln!(text, "{path:?} => Some(&{}),", table(call.input_type()))?;
            }
        }
    }
    Ok(text + "_ => None } }\n")
}

fn collect<'a>(scope: &str, declared: &'a [DescriptorProto], messages: &mut Messages<'a>) {
    for message in declared {
        let name = format!("{scope}.{}", message.name());
        collect(&name, &message.nested_type, messages);
        messages.insert(name, &message.field);
    }
}

/// Returns the names of the messages that contain a list, at any depth.
fn with_lists(messages: &Messages<'_>) -> BTreeSet<String> {
    let mut names = BTreeSet::<String>::new();
    loop {
        let before = names.len();
        for (name, fields) in messages {
            let has_list = |field: &FieldDescriptorProto| {
                field.label() == Label::Repeated || names.contains(field.type_name())
            };
            if fields.iter().any(has_list) {
                names.insert(name.clone());
            }
        }
        if names.len() == before {
            return names;
        }
    }
}

/// Returns the name of the table of a message.
fn table(message: &str) -> String {
    message.trim_start_matches('.').replace('.', "_").to_uppercase()
}
