//! The lessons, and how the body of a function becomes an exercise.

use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use syn::spanned::Spanned;
use syn::{Block, Expr, ExprMatch, ImplItem, Item, Stmt, Type};

use crate::{Result, read, read_all, root};

/// The file in a workspace that names the lesson with which the student begins.
pub const FIRST: &str = "course/lessons/first.txt";

/// The file of a lesson.
#[derive(Debug, Deserialize)]
pub struct Lesson {
    /// The name of the file, such as `2ab`. The lessons are in the order of their names.
    #[serde(skip)]
    pub name: String,
    /// What the lesson is about.
    pub title: String,
    /// The crates in `components` that the student writes from empty files, and that its tests need.
    #[serde(default)]
    pub crates: Vec<String>,
    /// The arguments of `cargo test` for its tests without a cluster.
    pub unit: Option<String>,
    /// The same for its tests of a cluster, which can also run on real disks.
    pub cluster: Option<String>,
    /// Other tests of a cluster, which replace those above once an earlier lesson is written.
    pub after: Option<After>,
    /// Whether the lesson is an addition to a project of the Go course. Then only its own name chooses it.
    #[serde(default)]
    pub is_extra: bool,
    /// The functions that the student writes.
    #[serde(default, rename = "exercise")]
    pub exercises: Vec<Exercise>,
}

/// Tests that also use the code of an extra lesson.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct After {
    /// The name of the extra lesson.
    pub lesson: String,
    /// The arguments of `cargo test`.
    pub cluster: String,
}

/// A function that the student writes.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exercise {
    /// Its file. An exercise of the second track has none, because it is not cut out of a solution.
    pub file: Option<String>,
    /// Its name, or `Type::name` for a method.
    pub function: String,
    /// The first hint.
    pub question: String,
    /// The second hint.
    pub helpers: String,
    /// The third hint.
    pub recipe: String,
    /// The beginnings of the statements and match arms that stay, because no lesson is about them.
    #[serde(default)]
    given: Vec<String>,
    /// What stands in place of the `todo!`, because the tests of an earlier lesson call the function.
    placeholder: Option<String>,
}

/// Returns all lessons in their order.
pub fn all() -> Result<Vec<Lesson>> {
    all_in(root())
}

pub(crate) fn all_in(workspace: &Path) -> Result<Vec<Lesson>> {
    let parse = |(name, text): (String, String)| {
        let lesson = toml::from_str(&text).map_err(|error| format!("lesson {name}: {error}"))?;
        Ok(Lesson { name, ..lesson })
    };
    read_all(workspace.join("course/lessons"), ".toml")?.into_iter().map(parse).collect()
}

pub(crate) fn names(lessons: &[Lesson]) -> Vec<&str> {
    lessons.iter().map(|lesson| lesson.name.as_str()).collect()
}

/// Returns the lesson with this name, and all later ones.
pub fn from<'a>(lessons: &'a [Lesson], name: &str) -> Result<&'a [Lesson]> {
    let Some(first) = lessons.iter().position(|it| it.name.eq_ignore_ascii_case(name)) else {
        return Err(format!(
            "there is no lesson {name}; the lessons are {}",
            names(lessons).join(", ")
        )
        .into());
    };
    Ok(&lessons[first..])
}

/// Returns the lessons whose names begin with one of these words. An extra lesson needs its whole name.
pub(crate) fn chosen<'a>(lessons: &'a [Lesson], words: &str) -> Result<Vec<&'a Lesson>> {
    let words = words.to_lowercase().replace(',', " ");
    let words: Vec<_> = words.split_whitespace().collect();
    if let Some(word) =
        words.iter().find(|word| !lessons.iter().any(|it| it.name.starts_with(**word)))
    {
        let names = names(lessons).join(" ");
        return Err(format!("there is no lesson {word}. The lessons are: {names}").into());
    }
    let is_chosen = |it: &&Lesson| {
        words
            .iter()
            .any(|word| if it.is_extra { it.name == *word } else { it.name.starts_with(word) })
    };
    Ok(lessons.iter().filter(is_chosen).collect())
}

impl Lesson {
    /// Returns whether the lesson belongs to the second track, in which the student begins with empty files.
    pub fn is_second_track(&self) -> bool {
        !self.crates.is_empty()
    }

    /// Returns the files and directories in which the student writes the solution.
    pub fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let files = self.exercises.iter().filter_map(|it| it.file.as_ref().map(PathBuf::from));
        files.chain(self.crates.iter().map(|name| Path::new("components").join(name).join("src")))
    }

    /// Replaces the solutions in a copy of the sources by the exercises. Returns the number of lines of code removed.
    pub fn cut(&self, workspace: &Path) -> Result<usize> {
        let mut lines = 0;
        for exercise in &self.exercises {
            let Some(file) = &exercise.file else { continue };
            let path = workspace.join(file);
            let mut source = read(&path)?;
            lines += exercise
                .cut(&self.name, &mut source)
                .map_err(|error| format!("course/lessons/{}.toml: {file}: {error}", self.name))?;
            std::fs::write(path, source)?;
        }
        Ok(lines)
    }
}

/// A part of a function that is removed, with the comments before it, and the lines that replace it.
type Gap = (Range<usize>, Vec<String>);

fn range_of(node: &impl Spanned) -> Range<usize> {
    node.span().byte_range()
}

impl Exercise {
    /// Returns the string literal in its `todo!` or above its placeholder.
    pub fn marker(&self, lesson: &str) -> String {
        format!("\"{}: {}\"", lesson.to_uppercase(), self.function)
    }

    fn cut(&self, lesson: &str, source: &mut String) -> Result<usize> {
        let body = find_body(source, &self.function)?;
        let text = &source[range_of(&body)];
        if let Some(missing) = self.given.iter().find(|given| !text.contains(*given)) {
            return Err(format!("{} has no `{missing}`", self.function).into());
        }
        let marker = self.marker(lesson);
        let mut lines = 0;
        for (range, replacement) in self.gaps(&body, source, &marker).into_iter().rev() {
            let removed = &source[range.clone()];
            let mut code = removed.lines().filter(|line| !line.trim().is_empty()).peekable();
            let indent: String =
                code.peek().map_or("", |line| line).chars().take_while(|it| *it == ' ').collect();
            lines += code.filter(|line| !line.trim().starts_with("//")).count();
            let replacement: Vec<_> =
                replacement.iter().map(|line| format!("\n{indent}{line}")).collect();
            source.replace_range(range, &replacement.concat());
        }
        Ok(lines)
    }

    fn is_given(&self, code: &str) -> bool {
        self.given.iter().any(|given| code.starts_with(given))
    }

    /// Returns the gaps of a function in their order. Consecutive statements are one gap.
    fn gaps(&self, body: &Block, source: &str, marker: &str) -> Vec<Gap> {
        let mut gaps: Vec<Gap> = Vec::new();
        let mut start = body.brace_token.span.open().byte_range().end;
        for (position, statement) in body.stmts.iter().enumerate() {
            let range = range_of(statement);
            if let Stmt::Expr(Expr::Match(dispatch), _) = statement
                && dispatch.arms.iter().any(|arm| self.is_given(&source[range_of(arm)]))
            {
                gaps.extend(self.gaps_of_arms(dispatch, source, marker));
            } else if !self.is_given(&source[range.clone()]) {
                let from =
                    gaps.pop_if(|(gap, _)| gap.end == start).map_or(start, |(gap, _)| gap.start);
                gaps.push((
                    from..range.end,
                    self.stand_in(marker, position + 1 == body.stmts.len()),
                ));
            }
            start = range.end;
        }
        gaps
    }

    /// Removes the arms that are not given, and adds one arm for all their cases at the end.
    fn gaps_of_arms(&self, dispatch: &ExprMatch, source: &str, marker: &str) -> Vec<Gap> {
        let mut gaps = Vec::new();
        let mut start = dispatch.brace_token.span.open().byte_range().end;
        for range in dispatch.arms.iter().map(range_of) {
            if !self.is_given(&source[range.clone()]) {
                gaps.push((start..range.end, Vec::new()));
            }
            start = range.end;
        }
        let (_, last) =
            gaps.last_mut().filter(|(gap, _)| gap.end == start).expect("the last arm is not given");
        last.push(format!("_ => todo!({marker}),"));
        gaps
    }

    fn stand_in(&self, marker: &str, is_last: bool) -> Vec<String> {
        let Some(placeholder) = &self.placeholder else {
            return vec![format!("todo!({marker}){}", if is_last { "" } else { ";" })];
        };
        let comment = format!("// Placeholder for {marker}, so that earlier lessons run.");
        std::iter::once(comment).chain(placeholder.lines().map(str::to_owned)).collect()
    }
}

fn find_body(source: &str, function: &str) -> Result<Block> {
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
        [body] => Ok(body.clone()),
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

    const DISPATCH: &str = "\
fn step(body: Body) -> u8 {
    // Why.
    lease();
    first();
    second();
    match body {
        // A solution.
        Body::Vote => {
            vote();
        }
        Body::Read => read(),
        Body::Beat => {}
    }
    0
}
";

    fn cut(source: &str, exercise: &Exercise) -> Result<(usize, String)> {
        let mut source = source.to_owned();
        Ok((exercise.cut("2ab", &mut source)?, source))
    }

    fn of(function: &str) -> Exercise {
        Exercise { function: function.to_owned(), ..Exercise::default() }
    }

    #[test]
    fn only_the_body_of_the_named_function_is_replaced() {
        let want = SOURCE.replace('2', "todo!(\"2AB: Log::size\")");
        assert_eq!(cut(SOURCE, &of("Log::size")).unwrap(), (1, want));
        let early = Exercise { placeholder: Some("0".to_owned()), ..of("size") };
        assert!(cut(SOURCE, &early).unwrap().1.contains("lessons run.\n    0\n}\n\nimpl"));
    }

    #[test]
    fn given_statements_and_arms_stay() {
        let given = ["lease", "Body::Read", "0"].map(str::to_owned).into();
        let want = "fn step(body: Body) -> u8 {\n    // Why.\n    lease();\n    todo!(\"2AB: step\");\n    match body {\n        \
                    Body::Read => read(),\n        _ => todo!(\"2AB: step\"),\n    }\n    0\n}\n";
        assert_eq!(cut(DISPATCH, &Exercise { given, ..of("step") }).unwrap(), (6, want.to_owned()));
    }

    #[test]
    fn project_4_is_that_of_the_go_course() {
        let lessons = all().unwrap();
        let names =
            |words| chosen(&lessons, words).unwrap().iter().map(|it| &*it.name).collect::<Vec<_>>();
        assert_eq!(names("4"), ["4a", "4b", "4c"]);
        assert_eq!(names("4,4D"), ["4a", "4b", "4c", "4d"]);
    }

    #[test]
    fn a_renamed_function_is_an_error() {
        let error = cut(SOURCE, &of("Log::len")).unwrap_err();
        assert_eq!(error.to_string(), "0 functions have the name Log::len");
    }
}
