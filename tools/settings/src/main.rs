//! `settings BINARY FLAG...` prints a commented configuration file for a package, in which the flags are set.

#[expect(clippy::print_stdout, reason = "the caller redirects the file")]
fn main() -> settings::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (binary, flags) = arguments.split_first().ok_or("usage: settings BINARY FLAG...")?;
    print!("{}", settings::commented_file(binary.as_ref(), flags)?);
    Ok(())
}
