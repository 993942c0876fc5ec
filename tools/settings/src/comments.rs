//! Finds the doc comments of the settings in the sources.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use syn::{Attribute, Expr, ExprLit, Field, Item, Lit};

use crate::Result;

/// The lines of each field's comment, by the name of its setting.
pub(crate) type Fields = BTreeMap<String, Vec<String>>;

/// Returns the fields of all structs that can be deserialized.
pub(crate) fn read() -> Result<Vec<Fields>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut paths = ["components", "layers", "lib"].map(|name| root.join(name)).to_vec();
    let mut structs = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path)?.flatten().map(|entry| entry.path()));
        } else if path.extension().is_some_and(|it| it == "rs") {
            for item in syn::parse_file(&fs::read_to_string(path)?)?.items {
                if let Item::Struct(item) = item
                    && has_option(&item.attrs, "derive", "Deserialize")
                {
                    structs.push(item.fields.iter().filter_map(setting).collect());
                }
            }
        }
    }
    Ok(structs)
}

fn setting(field: &Field) -> Option<(String, Vec<String>)> {
    let name = field.ident.as_ref()?.to_string().replace('_', "-");
    let comment = field.attrs.iter().filter_map(comment_line).collect();
    (!has_option(&field.attrs, "serde", "skip")).then_some((name, comment))
}

fn comment_line(attribute: &Attribute) -> Option<String> {
    let value = &attribute.meta.require_name_value().ok()?.value;
    let Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) = value else { return None };
    Some(line.value().trim().to_owned()).filter(|line| !line.is_empty())
}

fn has_option(attributes: &[Attribute], name: &str, option: &str) -> bool {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    let named = lists.filter(|list| list.path.is_ident(name));
    named.flat_map(|list| list.tokens.clone()).any(|token| token.to_string() == option)
}
