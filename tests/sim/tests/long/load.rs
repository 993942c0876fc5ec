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
