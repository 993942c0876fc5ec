//! Follows docs/use/client.md and docs/use/tutorial.md as a new user does, and compares the output with the text.
//!
//! The tests take commands, programs and output from the fenced blocks of the documents. They change one thing: the
//! address of the scheduler, because each test has a cluster of its own on free ports.

mod newcomer;
mod playground;
mod tutorial;

use newcomer::{Newcomer, blocks};
use test_support::cluster::{Playground, binary};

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

#[test]
fn the_test_of_an_application_starts_its_own_cluster() {
    let newcomer = Newcomer::new("");
    let page = newcomer.read("docs/use/client.md");
    let [create, ..] = blocks::<4>(&page, "Write a program");
    let [test, run] = blocks(&page, "Test your application");
    // Another test may be working in the project of the page.
    newcomer.run(&newcomer.repository(), &create.replace("fruits", "tested"));
    let project = newcomer.directory("tested");
    std::fs::create_dir(project.join("tests")).unwrap();
    newcomer.write(&project.join("tests/cluster.rs"), test);
    let bin = binary("tinykv-playground").parent().unwrap().display().to_string();
    let output = newcomer.run(&project, &run.replace("../tinykv/bin", &bin));
    assert!(output.contains("1 passed"), "{output}");
}
