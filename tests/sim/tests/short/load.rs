//! Small clusters adapt to their load.

use sim::load::{Shape, play};

#[test]
fn each_shape_of_load_is_spread_and_the_operators_end() {
    let mut missing = Shape::ALL.to_vec();
    let mut splits = 0;
    for seed in 1.. {
        let outcome = play(seed, 5).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        missing.retain(|shape| *shape != outcome.shape);
        splits += outcome.splits;
        if missing.is_empty() {
            break;
        }
    }
    assert!(splits > 0);
}
