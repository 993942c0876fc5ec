//! A small cluster loses a zone and grows.

#[test]
fn repair_and_growth_balance_zones_with_few_extra_moves() {
    for phase in sim::growth::run(10, 300) {
        assert!(
            phase.misplaced == 0 && phase.imbalance_percent <= 15 && phase.seconds < 300,
            "{phase}"
        );
        assert!(phase.moves > 100 && phase.needless < phase.moves / 4, "{phase}");
    }
}
