//! Transactions over several requests.
//!
//! ```text
//!   POST /v1/txns ──► id ──► GET, PUT, DELETE /v1/txns/ID/keys/KEY ──► POST /v1/txns/ID/commit
//!                                                                 └──► POST /v1/txns/ID/rollback
//! ```
//!
//! The id is random, and valid only for the identity that began the transaction. For others, the id is unknown.
//!
//! An open transaction holds garbage collection back for the whole cluster, and its writes count as memory in use. So a timer
//! rolls it back when it has been idle or open for too long. Other requests never wait for an open transaction, because it
//! takes its locks only at the commit.
//!
//! Each transaction ends once, in a task that continues if the client closes the connection. The gateway remembers how
//! the last transactions ended, so a commit can be retried, and then returns the same response. After that, or on
//! another gateway, the outcome is unknown.

use std::collections::{BTreeMap, VecDeque};
use std::future::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header::{CONTENT_TYPE, ETAG};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse, Response};
use parking_lot::Mutex;
use security::Identity;
use security::token::secret;
use serde::Serialize;
use tinykv_client::error::Cause;
use tinykv_client::{Entry, Error, Options, Timestamp, Transaction};
use tokio::time::{Instant, sleep};
use utoipa::ToSchema;

use super::caller::Caller;
use super::condition::{Condition, version_tag};
use super::keys::{OCTETS, VALUE_BYTES_MAX, key, missing, written};
use super::list::{self, Source};
use super::text::Parameters;
use super::{Api, Port, json, written_json};
use crate::config::Limits;
use crate::memory::lasting_budget;
use crate::problem::{Outcome, Problem};

/// How often the gateway looks for transactions that have expired.
const EXPIRY_PERIOD: Duration = Duration::from_secs(1);

/// Number of finished transactions whose outcome the gateway remembers.
const ENDED_MAX: usize = 10_000;

/// Maximum length of an id.
const DIGITS_MAX: usize = 64;

/// The id of a transaction, with the identity for which the id is valid.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Id {
    owner: Option<Arc<Identity>>,
    digits: String,
}

/// An open transaction. Its requests wait for each other. It is `None` as soon as the transaction ends.
type Slot = Arc<tokio::sync::Mutex<Option<Transaction>>>;

/// The transactions of a gateway.
pub(crate) struct Sessions {
    table: Mutex<Table>,
    idle_max: Duration,
    age_max: Duration,
}

#[derive(Default)]
struct Table {
    open: BTreeMap<Id, Session>,
    /// The ids of the last transactions and how they ended, the oldest first.
    ended: VecDeque<(Id, End)>,
}

struct Session {
    began: Instant,
    used: Instant,
    /// Whether its rollback has begun, which may have to wait for a request in progress.
    has_expired: bool,
    slot: Slot,
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    /// The transaction committed at this timestamp. A transaction without writes has none.
    Committed(Option<Timestamp>),
    /// Nothing is written: the client asked for it, or the transaction has expired.
    RolledBack,
    /// The commit failed, or its outcome is unknown.
    Failed(Problem),
}

impl Table {
    fn end(&mut self, id: Id, end: End) {
        self.open.remove(&id);
        if self.ended.len() >= ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back((id, end));
    }
}

impl Sessions {
    /// Returns an empty table, whose transactions expire for as long as it exists.
    pub(crate) fn start(limits: &Limits) -> Arc<Self> {
        let sessions = Arc::new(Sessions {
            table: Mutex::default(),
            idle_max: limits.transaction_idle.get(),
            age_max: limits.transaction_age.get(),
        });
        let weak = Arc::downgrade(&sessions);
        tokio::spawn(async move {
            loop {
                sleep(EXPIRY_PERIOD).await;
                let Some(sessions) = weak.upgrade() else { return };
                sessions.expire(Instant::now());
            }
        });
        sessions
    }

    /// Rolls back the transactions that have been idle or open for too long.
    fn expire(self: &Arc<Self>, now: Instant) {
        for (id, session) in &mut self.table.lock().open {
            if Arc::strong_count(&session.slot) > 1 {
                // A request is in progress, and the idle time begins when it ends.
                session.used = now;
            }
            let is_idle = now.duration_since(session.used) >= self.idle_max;
            let is_old = now.duration_since(session.began) >= self.age_max;
            if (is_idle || is_old) && !session.has_expired {
                session.has_expired = true;
                // The rollback queues like one that the client asks for. So it cannot interfere with a commit, and a
                // stream of requests cannot keep it waiting.
                let sessions = Arc::clone(self);
                let id = id.clone();
                tokio::spawn(async move { sessions.end(id, roll_back).await });
            }
        }
    }

    fn add(&self, id: Id, txn: Transaction) {
        let now = Instant::now();
        let slot = Arc::new(tokio::sync::Mutex::new(Some(txn)));
        let session = Session { began: now, used: now, has_expired: false, slot };
        self.table.lock().open.insert(id, session);
    }

    /// Returns an open transaction, and restarts its idle timeout.
    fn touch(&self, id: &Id) -> Option<Slot> {
        let mut table = self.table.lock();
        let session = table.open.get_mut(id)?;
        session.used = Instant::now();
        Some(Arc::clone(&session.slot))
    }

    /// Returns how a transaction ended, or `None` if the gateway does not know it.
    fn ended(&self, id: &Id) -> Option<End> {
        let table = self.table.lock();
        table.ended.iter().rev().find(|(ended, _)| ended == id).map(|(_, end)| end.clone())
    }

    /// Ends a transaction, unless it has ended before. Returns how it ended.
    async fn end<F>(self: &Arc<Self>, id: Id, end: impl FnOnce(Transaction) -> F) -> Option<End>
    where
        F: Future<Output = End> + Send + 'static,
    {
        let Some(slot) = self.touch(&id) else { return self.ended(&id) };
        let mut slot = slot.lock_owned().await;
        let Some(txn) = slot.take() else { return self.ended(&id) };
        let ending = end(txn);
        let sessions = Arc::clone(self);
        // Other requests for this transaction wait for the slot until the outcome is recorded.
        let ended = tokio::spawn(async move {
            let end = ending.await;
            sessions.table.lock().end(id, end.clone());
            drop(slot);
            end
        });
        match ended.await {
            Ok(end) => Some(end),
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Returns the error of a request for a transaction that is not open.
    fn reject(&self, id: &Id) -> Problem {
        match self.ended(id) {
            Some(End::Committed(_)) => committed_before(),
            Some(End::Failed(problem)) => problem,
            Some(End::RolledBack) => rolled_back(),
            None => unknown_transaction(),
        }
    }
}

async fn commit_now(txn: Transaction) -> End {
    match txn.commit().await {
        Ok(committed) => End::Committed(committed.at()),
        Err(error) => End::Failed(failed_commit(error).shortened()),
    }
}

fn roll_back(txn: Transaction) -> Ready<End> {
    drop(txn);
    ready(End::RolledBack)
}

/// Returns the error of a commit. The transaction has ended, so a retry of the same request would not help.
fn failed_commit(error: Error) -> Problem {
    // A client retries a conflict, but an invalid transaction would fail again.
    if error.is_undetermined() || matches!(error.cause(), Cause::Invalid(_)) {
        return error.into();
    }
    let detail = format!("{error}; nothing is written, so begin another transaction");
    Problem::new(StatusCode::CONFLICT, "conflict", detail)
}

fn committed_before() -> Problem {
    let detail = "the transaction is committed; begin another one for further requests";
    Problem {
        outcome: Outcome::Done,
        ..Problem::new(StatusCode::CONFLICT, "transaction-ended", detail)
    }
}

/// Reads the id from a path, and returns it with the part of the path after it.
fn split<'a>(caller: &Caller, uri: &'a Uri) -> Result<(Id, &'a str), Problem> {
    let rest = uri.path().strip_prefix("/v1/txns/").unwrap_or_default();
    let (id, rest) = rest.split_once('/').unwrap_or((rest, ""));
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if !(1..=DIGITS_MAX).contains(&id.len()) || !id.bytes().all(is_digit) {
        return Err(Problem::invalid(
            "this is not the id of a transaction; POST /v1/txns returns one",
        ));
    }
    Ok((Id { owner: caller.identity.clone(), digits: id.to_owned() }, rest))
}

fn rolled_back() -> Problem {
    let detail = "the transaction is rolled back, because of a request, or because it was idle or \
                  open for too long; begin another transaction";
    Problem::new(StatusCode::CONFLICT, "rolled-back", detail)
}

fn unknown_transaction() -> Problem {
    let detail = "the gateway does not know the transaction; begin another one";
    Problem::new(StatusCode::NOT_FOUND, "no-transaction", detail)
}

/// Returns the error for a commit of an unknown transaction, whose outcome is lost.
fn unknown_commit() -> Problem {
    let detail = "the outcome of the commit is unknown, if there was one before; read a key that \
                  the transaction wrote";
    Problem {
        outcome: Outcome::Unknown,
        ..Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", detail)
    }
}

/// An open transaction.
#[derive(Serialize, ToSchema)]
pub(super) struct Begun {
    /// The id, which is valid only for the client that began the transaction.
    id: String,
    /// The timestamp of all reads.
    // A string, because JavaScript rounds large numbers.
    at: String,
}

/// A committed transaction.
#[derive(Serialize, ToSchema)]
pub(super) struct Committed {
    /// The timestamp of the commit. A transaction without writes has none.
    #[schema(required)]
    at: Option<String>,
}

/// Begins a transaction.
pub(crate) async fn begin(api: Api, uri: Uri) -> Result<Response, Problem> {
    let mut parameters = Parameters::read(uri.query())?;
    let serializable = parameters.take_flag("serializable")?;
    parameters.finish()?;
    let request = api.start()?;
    let permit = api.caller.admit_stream()?;
    let digits = secret().ok_or_else(Problem::no_randomness)?;
    // The transaction outlives this request, so it has a budget of its own.
    let client = api.client.clone().with_budget(lasting_budget(Arc::new(permit)));
    let txn = client.begin_with(Options { serializable, ..Options::default() }).await?;
    let begun = json(request, &Begun { id: digits.clone(), at: txn.start().to_string() })?;
    api.sessions.add(Id { owner: api.caller.identity.clone(), digits }, txn);
    Ok((StatusCode::CREATED, begun).into_response())
}

/// A key in a transaction.
struct Target {
    id: Id,
    slot: Slot,
    key: Option<Bytes>,
    parameters: Parameters,
}

impl Target {
    fn read(api: &Api, uri: &Uri) -> Result<Self, Problem> {
        let (id, rest) = split(&api.caller, uri)?;
        let mut parameters = Parameters::read(uri.query())?;
        let key = key(api, rest.strip_prefix("keys").unwrap_or_default(), &mut parameters)?;
        let slot = api.sessions.touch(&id).ok_or_else(|| api.sessions.reject(&id))?;
        Ok(Target { id, slot, key, parameters })
    }
}

/// Returns the value of a key, or a list, with the transaction's own writes.
pub(crate) async fn get(api: Api, uri: Uri) -> Result<Response, Problem> {
    let Target { id, slot, key, parameters } = Target::read(&api, &uri)?;
    let request = api.start()?;
    let slot = slot.lock().await;
    let txn = slot.as_ref().ok_or_else(|| api.sessions.reject(&id))?;
    let Some(key) = key else {
        return list::get(&api, request, Source::Transaction(txn), parameters).await;
    };
    parameters.finish()?;
    let Entry { value, version, .. } = txn.get_versioned(key).await?.ok_or_else(missing)?;
    let tag = AppendHeaders((!version.is_zero()).then(|| (ETAG, version_tag(version))));
    Ok((tag, [(CONTENT_TYPE, OCTETS)], request.respond_with(value)).into_response())
}

/// Writes a key at the commit.
pub(crate) async fn put(
    api: Api,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<StatusCode, Problem> {
    let Target { id, slot, key, parameters } = Target::read(&api, &uri)?;
    let key = written(&api, key, parameters)?;
    let condition = Condition::of_write(&headers)?;
    let (_request, value) = api.receive(body, VALUE_BYTES_MAX).await?;
    let mut slot = slot.lock().await;
    let txn = slot.as_mut().ok_or_else(|| api.sessions.reject(&id))?;
    condition.require(txn, &key).await?;
    txn.put(key, value)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Deletes a key at the commit.
pub(crate) async fn delete(api: Api, uri: Uri, headers: HeaderMap) -> Result<StatusCode, Problem> {
    let Target { id, slot, key, parameters } = Target::read(&api, &uri)?;
    let key = written(&api, key, parameters)?;
    let _request = api.start()?;
    let condition = Condition::of_write(&headers)?;
    let mut slot = slot.lock().await;
    let txn = slot.as_mut().ok_or_else(|| api.sessions.reject(&id))?;
    condition.require(txn, &key).await?;
    txn.delete(key)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Commits a transaction, or returns the response of its commit again.
pub(crate) async fn commit(
    State(port): State<Port>,
    caller: Caller,
    uri: Uri,
) -> Result<Response, Problem> {
    match port.sessions.end(split(&caller, &uri)?.0, commit_now).await {
        Some(End::Committed(at)) => {
            Ok(written_json(&Committed { at: at.map(|at| at.to_string()) }))
        }
        Some(End::Failed(problem)) => Err(problem),
        Some(End::RolledBack) => Err(rolled_back()),
        None => Err(unknown_commit()),
    }
}

/// Ends a transaction without writing anything.
pub(crate) async fn rollback(
    State(port): State<Port>,
    caller: Caller,
    uri: Uri,
) -> Result<StatusCode, Problem> {
    match port.sessions.end(split(&caller, &uri)?.0, roll_back).await {
        Some(End::Committed(_)) => Err(committed_before()),
        Some(End::Failed(problem)) if problem.outcome == Outcome::Unknown => Err(problem),
        // A failed commit wrote nothing, too.
        Some(End::RolledBack | End::Failed(_)) => Ok(StatusCode::NO_CONTENT),
        None => Err(unknown_commit()),
    }
}
