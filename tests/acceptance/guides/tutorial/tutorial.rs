//! The tutorial, from its first step to its last.

use std::path::Path;
use test_support::cluster::Playground;

use crate::newcomer::{Newcomer, RunningProgram, blocks, command_and_output};
use crate::playground::follow;
use crate::playground::shape;

/// How the tutorial starts a program.
const RUN: &str = "cargo run --quiet";

/// A payment takes some milliseconds, and longer than this if a store has died.
const PAUSE_MS: u64 = 500;

#[test]
fn the_tutorial_runs_as_it_is_written() {
    let mut playground = Playground::start(&[]);
    let mut newcomer = Newcomer::new(&playground.scheduler);
    let text = newcomer.read("docs/use/tutorial.md");
    let bank = newcomer.directory("bank");
    let main = bank.join("src/main.rs");

    let [_start, session] = blocks(&text, "1. ");
    follow(&mut playground, session);

    let [create, program, run] = blocks(&text, "2. ");
    newcomer.run(&newcomer.repository(), create);
    newcomer.write(&main, program);
    let (command, output) = command_and_output(run);
    assert_eq!(newcomer.run(&bank, command), output);

    let [library, program, run] = blocks(&text, "3. ");
    newcomer.write(&bank.join("src/lib.rs"), library);
    newcomer.write(&main, program);
    let (command, output) = command_and_output(run);
    assert_eq!(newcomer.run(&bank, command), output);

    let [program, leaders, payments, regions] = blocks(&text, "4. ");
    newcomer.write(&main, program);
    let dead = kill_during_payments(&newcomer, &bank, &mut playground, [leaders, payments]);
    let (command, output) = command_and_output(regions);
    assert_eq!(shape(&newcomer.run(&newcomer.repository(), command)), shape(output));
    playground.run(&format!("restart {dead}"));
    drop(playground);

    let mut playground = Playground::start(&["--raw"]);
    playground.scheduler.clone_into(&mut newcomer.scheduler);
    let [_start, program, events] = blocks(&text, "5. ");
    newcomer.write(&main, program);
    kill_during_events(&newcomer, &bank, &mut playground, [leaders, events]);
    drop(playground);

    let mut playground = Playground::start(&[]);
    playground.scheduler.clone_into(&mut newcomer.scheduler);
    let [first, program, changes, caches] = blocks(&text, "6. ");
    follow(&mut playground, first);
    newcomer.write(&main, program);
    let mut program = newcomer.start(&bank, RUN);
    let mut printed = vec![program.line()];
    follow(&mut playground, changes);
    printed.extend([program.line(), program.line()]);
    assert_eq!(printed, caches.lines().collect::<Vec<_>>());
}

/// Kills the leader while the program pays, and waits until the program has continued. Returns the store.
fn kill_during_payments(
    newcomer: &Newcomer,
    bank: &Path,
    playground: &mut Playground,
    [leaders, payments]: [&str; 2],
) -> u64 {
    let mut program = newcomer.start(bank, RUN);
    let expected = payments.lines().next().expect("the text shows payments");
    let mut pay = || payment(&program.line(), expected);
    let [mut alice, mut bob, _] = pay();
    let leader = kill_leader(playground, leaders);
    let mut has_paused = false;
    while !has_paused {
        let [new_alice, new_bob, elapsed] = pay();
        assert_eq!([new_alice + 1, new_bob], [alice, bob + 1], "no payment is lost or repeated");
        alice = new_alice;
        bob = new_bob;
        has_paused = elapsed > PAUSE_MS;
    }
    pay();
    leader
}

/// Reads both balances and the milliseconds from a line like that of the tutorial.
fn payment(line: &str, expected: &str) -> [u64; 3] {
    assert_eq!(shape(line), shape(expected));
    let numbers = line.split(|c: char| !c.is_ascii_digit()).filter(|text| !text.is_empty());
    let numbers: Vec<u64> = numbers.map(|text| text.parse().expect("a small number")).collect();
    numbers.try_into().expect("the line has three numbers")
}

/// Kills the leader while the program records events, until a put has an unknown outcome. Then waits until the program
/// has continued.
fn kill_during_events(
    newcomer: &Newcomer,
    bank: &Path,
    playground: &mut Playground,
    [leaders, events]: [&str; 2],
) {
    let is_unknown = |line: &String| line.contains("outcome unknown");
    let expected = events.lines().map(str::to_owned).find(is_unknown);
    let expected = shape(&expected.expect("the text shows an unknown outcome"));
    let mut program = newcomer.start(bank, RUN);
    program.line();
    loop {
        let leader = kill_leader(playground, leaders);
        // The first lines may be older than the crash. If the store died between two puts, all lines are about events.
        if let Some(line) = (0..5).map(|_| program.line()).find(is_unknown) {
            assert_eq!(shape(&line), expected);
            break;
        }
        playground.run(&format!("restart {leader}"));
    }
    wait_for_events(&mut program);
}

fn wait_for_events(program: &mut RunningProgram) {
    while !program.line().ends_with(" events") {}
}

/// Asks the playground for the leader, as the tutorial does, and kills it. Returns the store.
fn kill_leader(playground: &mut Playground, leaders: &str) -> u64 {
    let output = follow(playground, leaders);
    let leader = output.last().and_then(|line| line.split_whitespace().last());
    let leader = leader.and_then(|id| id.parse().ok()).expect("the region has a leader");
    playground.run(&format!("kill {leader}"));
    leader
}
