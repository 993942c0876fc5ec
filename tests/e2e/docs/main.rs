//! Follows docs/use/client.md and docs/use/tutorial.md as a new user does, and compares the output with the text.
//!
//! The tests take commands, programs and output from the fenced blocks of the documents. They change one thing: the
//! address of the scheduler, because each test has a cluster of its own on free ports.

mod newcomer;
mod playground;
mod tutorial;

use newcomer::{Newcomer, blocks};
use test_support::cluster::Playground;

#[test]
fn the_first_program_runs_as_it_is_written() {
    let playground = Playground::start(&["--stores", "1"]);
    let newcomer = Newcomer::new(&playground.scheduler);
    let page = newcomer.read("docs/use/client.md");
    let [create, program, run, output] = blocks(&page, "Write a program");
    newcomer.run(&newcomer.repository(), create);
    let project = newcomer.directory("fruits");
    newcomer.write(&project.join("src/main.rs"), program);
    assert_eq!(newcomer.run(&project, run), output);
}
