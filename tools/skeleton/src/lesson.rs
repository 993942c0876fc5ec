//! The lessons, and how the body of a function becomes an exercise.

use std::ops::Range;
use std::path::Path;

use serde::Deserialize;
use syn::{Block, ImplItem, Item, Type};

use crate::{Result, read, read_all};

/// The file of a lesson. `scripts/lesson` reads its keys `title`, `unit` and `cluster`.
#[derive(Debug, Deserialize)]
pub struct Lesson {
    /// The name of the file, such as `2ab`. The lessons are in the order of their names.
    #[serde(skip)]
    pub name: String,
    /// The functions that the student writes.
    #[serde(rename = "exercise")]
    pub exercises: Vec<Exercise>,
}

/// A function that the student writes.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exercise {
    /// Its file, in `components`.
    pub file: String,
    /// Its name, or `Type::name` for a method.
    pub function: String,
    /// A hint for the student, in addition to its documentation.
    hint: String,
    /// The tests of an earlier lesson that call the function, but do not depend on it.
    stub: Option<Stub>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stub {
    lesson: String,
    /// What the function returns to these tests, until the student has written it.
    returns: String,
}

/// Returns all lessons in their order.
pub fn all() -> Result<Vec<Lesson>> {
    let parse = |(name, text): (String, String)| {
        let lesson = toml::from_str(&text).map_err(|error| format!("lesson {name}: {error}"))?;
        Ok(Lesson { name, ..lesson })
    };
    read_all("tests/course/lessons", ".toml")?.into_iter().map(parse).collect()
}

/// Returns the lesson with this name, and all later ones.
pub fn from<'a>(lessons: &'a [Lesson], name: &str) -> Result<&'a [Lesson]> {
    let Some(first) = lessons.iter().position(|it| it.name.eq_ignore_ascii_case(name)) else {
        let names: Vec<&str> = lessons.iter().map(|lesson| lesson.name.as_str()).collect();
        return Err(
            format!("there is no lesson {name}; the lessons are {}", names.join(", ")).into()
        );
    };
    Ok(&lessons[first..])
}

impl Lesson {
    /// Replaces the solutions in a copy of the sources by the exercises.
    pub fn cut(&self, workspace: &Path) -> Result<()> {
        for exercise in &self.exercises {
            let path = workspace.join("components").join(&exercise.file);
            let source = exercise.cut(&self.name, &read(&path)?).map_err(|error| {
                format!("tests/course/lessons/{}.toml: {}: {error}", self.name, exercise.file)
            })?;
            std::fs::write(path, source)?;
        }
        Ok(())
    }
}

impl Exercise {
    fn cut(&self, lesson: &str, source: &str) -> Result<String> {
        let body = find_body(source, &self.function)?;
        let mut lines: Vec<String> = self.hint.lines().map(|line| format!("// {line}")).collect();
        if let Some(Stub { lesson, returns }) = &self.stub {
            let label = lesson.to_uppercase();
            lines.extend([
                String::new(),
                format!("// Delete this `if`. It lets lesson {label} pass without this function."),
                format!("if std::env::args().any(|test| test.contains(\"project{lesson}\")) {{"),
                format!("    {};", format!("return {returns}").trim_end()),
                "}".to_owned(),
            ]);
        }
        lines.push(format!("todo!(\"{}: {}\")", lesson.to_uppercase(), self.function));
        // The closing brace is on a line of its own.
        let indent = source[..body.end - 1].rsplit('\n').next().unwrap_or_default();
        let lines = lines.iter().map(|line| format!("{indent}    {line}").trim_end().to_owned());
        let lines = lines.collect::<Vec<_>>().join("\n");
        Ok(format!("{}{{\n{lines}\n{indent}}}{}", &source[..body.start], &source[body.end..]))
    }
}

/// Returns where the body of a function is, with its braces.
fn find_body(source: &str, function: &str) -> Result<Range<usize>> {
    let mut found: Vec<&Block> = Vec::new();
    let file = syn::parse_file(source)?;
    for item in &file.items {
        if let Item::Fn(free) = item
            && free.sig.ident == function
        {
            found.push(&free.block);
        } else if let Item::Impl(block) = item
            && let Type::Path(owner) = &*block.self_ty
            && let Some(owner) = owner.path.segments.last()
        {
            for item in &block.items {
                if let ImplItem::Fn(method) = item
                    && format!("{}::{}", owner.ident, method.sig.ident) == function
                {
                    found.push(&method.block);
                }
            }
        }
    }
    match found[..] {
        [body] => Ok(body.brace_token.span.join().byte_range()),
        _ => Err(format!("{} functions have the name {function}", found.len()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "\
/// Größe.
fn size() -> u8 {
    1
}

impl<S> Log<S> {
    /// Counts.
    fn size(&self) -> u8 {
        2
    }
}
";

    fn cut(function: &str) -> Result<String> {
        let file = String::new();
        let hint = "First.\n\nSecond.\n".to_owned();
        Exercise { file, function: function.to_owned(), hint, stub: None }.cut("2ab", SOURCE)
    }

    #[test]
    fn only_the_body_of_the_named_function_is_replaced() {
        let body = "// First.\n        //\n        // Second.\n        todo!(\"2AB: Log::size\")";
        assert_eq!(cut("Log::size").unwrap(), SOURCE.replace('2', body));
        assert!(cut("size").unwrap().contains("    todo!(\"2AB: size\")\n}\n\nimpl"));
    }

    #[test]
    fn a_renamed_function_is_an_error() {
        assert_eq!(cut("Log::len").unwrap_err().to_string(), "0 functions have the name Log::len");
    }
}
