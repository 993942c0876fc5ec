//! The part of a page that is the same for all runs. The tool that writes a student's workspace includes this file too.

macro_rules! console {
    ($name:literal) => {
        include_str!(concat!("../../../../layers/gateway/console/", $name))
    };
}

const STYLES: [&str; 2] = [console!("style.css"), include_str!("page.css")];

/// A page that is opened from a file cannot import modules, so they are concatenated.
const SCRIPTS: [&str; 4] = [
    console!("elements.js"),
    console!("messages.js"),
    console!("logs.js"),
    include_str!("page.js"),
];

/// Returns the page of a record, which has a line about the run, and one for each event. The record is in the last element,
/// which is never closed, so that further events can be appended.
pub(crate) fn page_of(record: &str) -> String {
    let lines = SCRIPTS.iter().flat_map(|script| script.lines());
    let script: Vec<&str> = lines.filter(|line| !line.starts_with("import ")).collect();
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <style>\n{styles}</style>\n<main></main>\n<script type=\"module\">\n{script}\nshow();\n</script>\n\
         <script type=\"text/plain\" id=\"record\">\n{record}",
        styles = STYLES.concat(),
        script = script.join("\n"),
    )
}
