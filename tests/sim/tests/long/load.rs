//! Clusters of all sizes adapt to their load.

#[test]
fn loads_are_spread_and_the_operators_end() {
    sim::swarm::each_seed(100, |seed| {
        if let Err(violation) = sim::load::play(seed, 200) {
            panic!("seed {seed}: {violation}");
        }
    });
}

/// On these 162 stores, the moves for load end after ten minutes, and the last move for size follows after two hours.
#[test]
fn late_moves_for_size_end_too() {
    if let Err(violation) = sim::load::play(1_799_160_387_000_055, 200) {
        panic!("{violation}");
    }
}

/// The hottest key ends up alone on a store with one core, and no store with two cores has room for it.
#[test]
fn a_hot_key_may_stay_on_a_small_store() {
    let outcome =
        sim::load::play(883_102_247_180, 200).unwrap_or_else(|violation| panic!("{violation}"));
    assert!(outcome.ratio > 1.25, "the seed no longer reaches this case: {outcome}");
}
