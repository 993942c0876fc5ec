//! Clusters of all sizes adapt to their load.

#[test]
fn loads_are_spread_and_the_operators_end() {
    sim::swarm::each_seed(100, |seed| {
        if let Err(violation) = sim::load::play(seed, 200) {
            panic!("seed {seed}: {violation}");
        }
    });
}
