//! Raw requests, and a sorted map as their model.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proto::kvrpcpb::Context;
use test_support::steps::check;
use util::Rng;

use super::pick;
use crate::raw::RawPut;
use crate::tests::fixture::wait;
use crate::{Error, Kv, Limits, Standalone};

const UNKNOWN_CF: &str = "unknown";
const LONG_KEY: &str = "too long";
const LONG_VALUE: &str = "too long as well";

/// A request, with its column family and its key.
#[derive(Clone, Copy, Debug)]
enum Step {
    Get(&'static str, &'static str),
    Put(&'static str, &'static str, &'static str),
    Delete(&'static str, &'static str),
    Scan(&'static str, &'static str, u32),
}

fn generate(rng: &mut Rng) -> Step {
    let cf = pick(rng, &["default", "default", "default", "lock", "write", UNKNOWN_CF]);
    let key = pick(rng, &["a", "a", "aa", "b", "c", LONG_KEY]);
    match rng.below(6) {
        0 => Step::Get(cf, key),
        1..4 => Step::Put(cf, key, pick(rng, &["", "x", "y", "z", LONG_VALUE])),
        4 => Step::Delete(cf, key),
        _ => Step::Scan(cf, pick(rng, &["", "a", "ab", "d"]), pick(rng, &[0, 1, 2, 9])),
    }
}

fn play(steps: &[Step]) {
    let limits = Limits { key_bytes: 4, value_bytes: 10, ..Limits::default() };
    let kv = Kv::new(Arc::new(Standalone::in_memory()), limits);
    let context = &Context::default();
    let mut model = BTreeMap::new();
    for &step in steps {
        let (Step::Get(cf, key)
        | Step::Put(cf, key, _)
        | Step::Delete(cf, key)
        | Step::Scan(cf, key, _)) = step;
        let is_valid =
            cf != UNKNOWN_CF && key != LONG_KEY && !matches!(step, Step::Put(.., LONG_VALUE));
        let mut expected = Vec::new();
        let found = match step {
            Step::Get(..) => {
                expected.extend(model.get(&(cf, key)).map(|value| (key, *value)));
                let found = wait(kv.raw().get(context, cf, key.into()));
                found.map(|it| it.map(|(value, _)| (key.into(), value)).into_iter().collect())
            }
            Step::Put(.., value) => {
                model.extend(is_valid.then_some(((cf, key), value)));
                wait(kv.raw().put(context, cf, RawPut::new(key.into(), value.into())))
                    .map(|()| Vec::new())
            }
            Step::Delete(..) => {
                model.remove(&(cf, key));
                wait(kv.raw().delete(context, cf, key.into())).map(|()| Vec::new())
            }
            Step::Scan(.., limit) => {
                let pairs = model.range((cf, key)..).take_while(|((other, _), _)| *other == cf);
                expected.extend(pairs.take(limit as usize).map(|((_, key), value)| (*key, *value)));
                wait(kv.raw().scan(context, cf, key.into(), limit))
            }
        };
        if is_valid {
            let expected: Vec<(Bytes, Bytes)> =
                expected.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
            assert_eq!(found.unwrap(), expected, "the keys and values that {step:?} returns");
        } else {
            assert!(
                matches!(found, Err(Error::Invalid(_))),
                "{step:?} is invalid, but returns {found:?}."
            );
        }
    }
}

/// Each column family behaves like a sorted map, and a request that is invalid fails and changes nothing.
#[test]
fn random_requests_match_a_map() {
    check(40, 40, generate, play);
}
