//! The requests by which leaders tell a feed that its range may have changed. They are only hints.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use proto::tinykvext::AwaitChangesRequest;
use util_core::memory::Charge;

use super::part::Part;
use super::reader::RETRY_PAUSE;
use rpc::Environment;
use rpc::request::Requests;

/// The approximate memory of a wait.
const WAIT_BYTES: usize = 4 << 10;

/// A request that ends when its part may have changed.
type Wait = Pin<Box<dyn Future<Output = ()> + Send>>;

/// One wait for each part. It stays in flight over many rounds, unless its region changes.
pub(super) struct Waits {
    waits: Vec<(Part, Wait)>,
    /// The first wait is a part of the cost of any watch. This is for the others.
    memory: Charge,
}

impl Waits {
    pub(super) fn new(memory: Charge) -> Self {
        Waits { waits: Vec::new(), memory }
    }

    /// Ends when one of the parts may have changed after `since`.
    pub(super) async fn any_change<E: Environment>(
        &mut self,
        requests: &Arc<Requests<E>>,
        parts: Vec<Part>,
        since: u64,
    ) {
        let Waits { waits, memory } = self;
        let bytes = parts.len().saturating_sub(1) * WAIT_BYTES;
        memory.shrink_to(bytes);
        if !memory.grow_to(bytes) {
            waits.clear();
            return requests.environment.sleep(RETRY_PAUSE).await;
        }
        let mut earlier = std::mem::take(waits).into_iter().peekable();
        for part in parts {
            while earlier.next_if(|(old, _)| old.start < part.start).is_some() {}
            let new = || Box::pin(await_change(Arc::clone(requests), part.clone(), since)) as Wait;
            let wait = earlier.next_if(|(old, _)| *old == part).map_or_else(new, |(_, wait)| wait);
            waits.push((part, wait));
        }
        drop(earlier);
        let any_ends = poll_fn(|context| {
            let before = waits.len();
            waits.retain_mut(|(_, wait)| wait.as_mut().poll(context).is_pending());
            if waits.len() < before { Poll::Ready(()) } else { Poll::Pending }
        });
        any_ends.await;
    }
}

/// Ends when a part may have changed after `since`. After a failure that is unknown, so it ends too.
async fn await_change<E: Environment>(requests: Arc<Requests<E>>, part: Part, since: u64) {
    let timeout = requests.config.watch_progress * 3;
    let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    let Part { route, start: start_key, end: end_key } = part;
    let request = AwaitChangesRequest { context: None, start_key, end_key, since, timeout_ms };
    loop {
        match requests.attempt(&route, &request, &[]).await {
            Ok(response) if response.may_have_changed => return,
            Ok(response) if response.error.is_empty() => continue,
            Ok(_) => {}
            Err(failure) => requests.update_caches(&route, &failure),
        }
        return requests.environment.sleep(RETRY_PAUSE).await;
    }
}
