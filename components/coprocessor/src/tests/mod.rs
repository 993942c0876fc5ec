//! Tests that need more than a few lines: golden scripts, a model, and invalid requests.

mod bad_input;
mod fixture;
mod fuzz;
mod language;
mod limits;
#[expect(
    clippy::wildcard_enum_match_arm,
    clippy::float_cmp,
    reason = "the model handles only generated plans, and compares floats exactly"
)]
mod model;
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the reference evaluator handles only generated plans"
)]
mod naive;
mod random;
mod script;
mod script_plans;
