//! Compare-and-swap among the other raw writes, on a storage that is slow and changes its leader.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context as TaskContext, Wake, Waker};

use bytes::Bytes;
use engine::{Cf, Op};
use parking_lot::Mutex;
use proto::kvrpcpb::Context;
use util::Rng;
use util::reply::{Abandoned, Reply};

use super::fixture::wait;
use super::si_model::slow::InTerm;
use crate::pipeline::YieldNow;
use crate::raw::RawPut;
use crate::testing::Wrapper;
use crate::{
    Changes, Kv, Limits, Pending, Reader, RegionError, Result, Standalone, Storage, TermEpoch,
};

const KEY: &[u8] = b"k";

struct WriteOutcome(Result<()>);

impl Abandoned for WriteOutcome {
    fn abandoned() -> Self {
        WriteOutcome(Err(RegionError::StaleCommand.into()))
    }
}

/// A storage with one key. A swap writes `+` and the value that it has expected, so each write can be judged alone.
struct Register {
    inner: Standalone,
    term_epoch: Mutex<TermEpoch>,
    in_flight: Mutex<Vec<(Changes, Reply<WriteOutcome>)>>,
}

impl Wrapper for Register {
    fn inner(&self) -> &dyn Storage {
        &self.inner
    }

    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        Box::pin(async move {
            let reader = self.inner.snapshot(context).await?;
            let term_epoch = *self.term_epoch.lock();
            YieldNow::default().await;
            Ok(Arc::new(InTerm { reader, term_epoch }) as Arc<dyn Reader>)
        })
    }

    fn write<'a>(&'a self, _context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        let (reply, response) = Reply::new();
        if [TermEpoch::NONE, *self.term_epoch.lock()].contains(&changes.term_epoch) {
            self.in_flight.lock().push((changes, reply));
        } else {
            reply.respond(WriteOutcome(Err(RegionError::Busy("the region has changed").into())));
        }
        Box::pin(async { response.await.0 })
    }
}

impl Register {
    fn open() -> (Arc<Self>, Kv) {
        let inner = Standalone::in_memory();
        let term_epoch = TermEpoch { term: 1, ..TermEpoch::NONE }.into();
        let register = Arc::new(Register { inner, term_epoch, in_flight: Mutex::default() });
        let kv = Kv::new(Arc::clone(&register) as Arc<dyn Storage>, Limits::default());
        (register, kv)
    }

    fn value(&self) -> Option<Bytes> {
        wait(self.inner.snapshot(&Context::default())).unwrap().get(Cf::Default, KEY).unwrap()
    }

    /// Applies a random pending write. Some responses are lost.
    fn apply_one(&self, rng: &mut Rng) {
        let Some((changes, reply)) = take(&mut self.in_flight.lock(), rng) else { return };
        if let [Op::Put { value, .. }] = changes.batch.ops()
            && let Some(expected) = value.strip_prefix(b"+")
        {
            assert_eq!(self.value().unwrap_or_default(), expected, "a swap has missed a write");
        }
        wait(self.inner.write(&Context::default(), changes)).unwrap();
        reply.respond(if rng.chance(1, 10) {
            WriteOutcome::abandoned()
        } else {
            WriteOutcome(Ok(()))
        });
    }

    /// Another store writes the key, after an election or a split. Then the key comes back.
    fn write_elsewhere(&self, rng: &mut Rng) {
        self.in_flight.lock().clear();
        let mut term_epoch = self.term_epoch.lock();
        if rng.chance(1, 2) {
            term_epoch.term += 2;
        } else {
            term_epoch.epoch.version += 2;
        }
        let mut batch = engine::WriteBatch::new();
        batch.put(Cf::Default, KEY, Bytes::from(rng.below(1000).to_string()));
        wait(self.inner.write(&Context::default(), Changes::blind(batch))).unwrap();
    }
}

fn take<T>(items: &mut Vec<T>, rng: &mut Rng) -> Option<T> {
    let count = items.len() as u64;
    (count > 0).then(|| items.swap_remove(usize::try_from(rng.below(count)).unwrap()))
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A request that is polled only after it was woken, so that a lost wake-up fails the test.
struct Request<'a>(Pin<Box<dyn Future<Output = Result<()>> + 'a>>, Arc<Woken>);

impl<'a> Request<'a> {
    fn new(future: impl Future<Output = Result<()>> + 'a) -> Self {
        Request(Box::pin(future), Arc::new(Woken(true.into())))
    }

    fn continues(&mut self) -> bool {
        let waker = Waker::from(Arc::clone(&self.1));
        !self.1.0.swap(false, Ordering::SeqCst)
            || self.0.as_mut().poll(&mut TaskContext::from_waker(&waker)).is_pending()
    }
}

const PUT: u64 = 0;
const SWAP: u64 = 4;

async fn request(kv: &Kv, number: u64, swaps: &Cell<u64>) -> Result<()> {
    let region = Context::default();
    let key = Bytes::from_static(KEY);
    let value = Bytes::from(number.to_string());
    match number % 8 {
        PUT => kv.raw().put(&region, "", RawPut::new(key, value)).await,
        1 => kv.raw().delete(&region, "", key).await,
        2 => kv.raw().batch_put(&region, "", vec![RawPut::new(key, value)]).await,
        3 => kv.raw().delete_range(&region, "", "a".into(), "z".into()).await,
        _ => {
            let seen = kv.raw().get(&region, "", key.clone()).await?.map(|(value, _)| value);
            let value = [&b"+"[..], seen.as_deref().unwrap_or_default()].concat().into();
            let found = kv
                .raw()
                .compare_and_swap(&region, "", RawPut::new(key, value), seen.clone())
                .await?;
            swaps.set(swaps.get() + u64::from(found == seen));
            Ok(())
        }
    }
}

#[test]
fn no_write_comes_between_the_comparison_and_the_swap() {
    let swaps = Cell::new(0);
    for seed in 0..200 {
        let (register, kv) = Register::open();
        let mut rng = Rng::new(seed);
        let mut requests = Vec::new();
        for _ in 0..400 {
            match rng.below(40) {
                0 => register.write_elsewhere(&mut rng),
                1 => drop(take(&mut requests, &mut rng)), // the client disconnects
                2..10 if requests.len() < 4 => {
                    requests.push(Request::new(request(&kv, rng.below(8000), &swaps)));
                }
                10..18 => register.apply_one(&mut rng),
                _ => requests.retain_mut(|call| rng.chance(1, 2) || call.continues()),
            }
        }
        for _ in 0..40 {
            register.apply_one(&mut rng);
            requests.retain_mut(Request::continues);
        }
        assert_eq!((requests.len(), kv.pipeline.raw_latches.commands()), (0, 0), "seed {seed}");
    }
    assert!(swaps.get() > 200, "only {swaps:?} swaps have succeeded");
}

#[test]
fn puts_run_concurrently_around_compare_and_swap() {
    let (register, kv) = Register::open();
    let swaps = Cell::new(0);
    let mut requests = Vec::new();
    let settle = |requests: &mut Vec<Request<'_>>| {
        (0..4).for_each(|_| requests.retain_mut(Request::continues));
    };
    for number in [PUT, PUT, SWAP, PUT, PUT, PUT] {
        requests.push(Request::new(request(&kv, number, &swaps)));
        settle(&mut requests);
    }
    for together in [2, 1, 3] {
        assert_eq!(register.in_flight.lock().drain(..).count(), together);
        settle(&mut requests);
    }
}
