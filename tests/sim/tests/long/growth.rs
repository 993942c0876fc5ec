//! A cluster of many stores grows.

/// Moving the data takes two minutes. Balancing leaders only from the stores with the most would take two more.
#[test]
fn the_last_leaders_move_soon_after_the_data() {
    let [_, growth] = sim::growth::run(40, 1200);
    assert!(growth.seconds < 210 && growth.misplaced == 0, "{growth}");
}
