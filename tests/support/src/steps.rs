//! Property tests of the lessons: random lists of steps, of which a list that fails is shrunk and printed.

#![expect(clippy::print_stderr, reason = "a failure tells its steps")]

use std::fmt::Debug;

use util_core::Rng;

use crate::trace::{catch_silently, seeds};

/// Plays this many lists of `length` random steps for each seed. `play` must accept any list of steps, and panics if the
/// code under test is wrong.
pub fn check<T: Clone + Debug>(
    lists: usize,
    length: usize,
    generate: impl Fn(&mut Rng) -> T,
    play: impl Fn(&[T]),
) {
    let fails = |steps: &[T]| {
        crate::watchdog::feed();
        catch_silently(|| play(steps)).is_err()
    };
    for seed in seeds() {
        let mut rng = Rng::new(seed);
        for _ in 0..lists {
            let steps: Vec<T> = (0..length).map(|_| generate(&mut rng)).collect();
            if fails(&steps) {
                let steps = shrink(steps, fails);
                eprintln!(
                    "The shortest history found has {} steps, with seed {seed}:",
                    steps.len()
                );
                for (number, step) in (1..).zip(&steps) {
                    eprintln!("{number:>4}. {step:?}");
                }
                play(&steps);
                panic!("The same steps have failed, and then passed.");
            }
        }
    }
}

/// Removes single steps until each remaining one is needed for the failure.
pub fn shrink<T: Clone>(mut steps: Vec<T>, fails: impl Fn(&[T]) -> bool) -> Vec<T> {
    loop {
        let length = steps.len();
        for position in (0..length).rev() {
            let step = steps.remove(position);
            if !fails(&steps) {
                steps.insert(position, step);
            }
        }
        if steps.len() == length {
            return steps;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_steps_of_the_failure_remain() {
        // A 1 makes the 2 necessary, so one pass is not enough.
        let fails =
            |steps: &[u8]| steps.contains(&7) && (steps.contains(&2) || !steps.contains(&1));
        assert_eq!(shrink(vec![1, 5, 7, 2, 5], fails), [7]);
    }

    #[test]
    #[should_panic = "a seven"]
    fn a_failure_is_repeated_with_its_own_message() {
        check(10, 10, |rng| rng.below(9), |steps| assert!(!steps.contains(&7), "a seven"));
    }
}
