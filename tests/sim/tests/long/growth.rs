//! A cluster of many stores grows.

/// A store has 15 leaders on average. If leaders were balanced only from the stores with the most, one would have nine.
#[test]
fn leaders_are_almost_balanced_when_the_data_has_moved() {
    let [_, growth] = sim::growth::run(40, 1200);
    assert!(growth.fewest_leaders >= 12 && growth.misplaced == 0, "{growth:?}");
    // With other seeds, the last operator ends after 216 to 383 seconds.
    assert!(growth.seconds < 420, "{growth:?}");
}
