//! The reference of the stages 6E and 6F. It shows that the judge can be satisfied.

use std::collections::BTreeMap;

use judge::{
    Action, ClientId, Command, ELECTION_TICKS, Key, LocalNode, NodeId, Operation, Read, ReadId,
    Service, Value,
};

/// The number of an operation among those of its client, from 1 on.
type Sequence = u16;

/// An operation with its identity.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    sequence: Sequence,
    operation: Operation,
}

/// The response to the request with this sequence number.
#[derive(Clone, Copy, Debug)]
pub struct Response {
    sequence: Sequence,
    /// The result, or `None` if the node does not lead.
    value: Option<Value>,
}

fn encode(client: ClientId, request: Request) -> Command {
    client << 48 | u64::from(request.sequence) << 32 | u64::from(request.operation.encode())
}

#[expect(clippy::cast_possible_truncation, reason = "each cast takes one field")]
fn decode(command: Command) -> (ClientId, Request) {
    let operation = Operation::decode(command as u32);
    (command >> 48, Request { sequence: (command >> 32) as Sequence, operation })
}

/// The state machine.
#[derive(Default)]
pub struct Store {
    values: BTreeMap<Key, Value>,
    /// The last operation of each client that has taken effect, with its result.
    sessions: BTreeMap<ClientId, (Sequence, Value)>,
    /// The last operation of each client that this node has proposed. It is not replicated.
    waiting: BTreeMap<ClientId, Sequence>,
    /// The reads that the node has accepted. They are not replicated either.
    reads: BTreeMap<ReadId, PendingRead>,
}

/// A read that waits for its confirmation, and then for the state machine.
struct PendingRead {
    client: ClientId,
    sequence: Sequence,
    key: Key,
    /// The index that must be applied, once the node has confirmed the read.
    index: Option<u64>,
}

impl Store {
    fn execute(&mut self, operation: Operation) -> Value {
        let (Operation::Get(key) | Operation::Put(key, _) | Operation::Add(key, _)) = operation;
        let value = self.values.entry(key).or_default();
        match operation {
            Operation::Get(_) => {}
            Operation::Put(_, new) => *value = new.into(),
            Operation::Add(_, amount) => *value += Value::from(amount),
        }
        *value
    }
}

impl Service for Store {
    type Request = Request;
    type Response = Response;
    type Client = Client;

    fn request(
        &mut self,
        node: &mut dyn LocalNode,
        from: ClientId,
        request: Request,
    ) -> Option<Response> {
        if let Operation::Get(key) = request.operation
            && let Some(id) = node.read()
        {
            let Request { sequence, .. } = request;
            // A node drops its reads when it stops leading, so those of earlier operations would stay for ever.
            self.reads.retain(|_, read| read.client != from || read.sequence >= sequence);
            self.reads.insert(id, PendingRead { client: from, sequence, key, index: None });
            return None;
        }
        if !node.propose(encode(from, request)) {
            return Some(Response { sequence: request.sequence, value: None });
        }
        self.waiting.insert(from, request.sequence);
        None
    }

    fn apply(&mut self, command: Command) -> Option<(ClientId, Response)> {
        let (client, Request { sequence, operation }) = decode(command);
        let (last, mut value) = self.sessions.get(&client).copied().unwrap_or_default();
        if sequence < last {
            return None;
        }
        if sequence > last {
            value = self.execute(operation);
            self.sessions.insert(client, (sequence, value));
        }
        let is_awaited = self.waiting.get(&client) == Some(&sequence);
        is_awaited.then_some((client, Response { sequence, value: Some(value) }))
    }

    fn serve_reads(&mut self, confirmed: Vec<Read>, applied: u64) -> Vec<(ClientId, Response)> {
        for Read { id, index } in confirmed {
            self.reads.entry(id).and_modify(|read| read.index = Some(index));
        }
        let is_due =
            |_: &ReadId, read: &mut PendingRead| read.index.is_some_and(|it| it <= applied);
        let respond = |(_, PendingRead { client, sequence, key, .. })| {
            let value = self.values.get(&key).copied().unwrap_or_default();
            (client, Response { sequence, value: Some(value) })
        };
        self.reads.extract_if(.., is_due).map(respond).collect()
    }

    fn snapshot(&self) -> Vec<u8> {
        let values = self.values.iter().map(|(key, value)| format!("{key} {value},"));
        let sessions = self.sessions.iter();
        let sessions = sessions.map(|(client, (last, value))| format!("{client} {last} {value},"));
        values.chain(sessions).collect::<String>().into_bytes()
    }

    fn restore(&mut self, state: &[u8]) {
        const WRITTEN: &str = "`snapshot` has written it";
        self.values.clear();
        self.sessions.clear();
        for record in str::from_utf8(state).expect(WRITTEN).split_terminator(',') {
            let numbers: Vec<u64> =
                record.split(' ').map(|it| it.parse().expect(WRITTEN)).collect();
            if let [key, value] = numbers[..] {
                self.values.insert(key.try_into().expect(WRITTEN), value);
            } else if let [client, last, value] = numbers[..] {
                self.sessions.insert(client, (last.try_into().expect(WRITTEN), value));
            }
        }
    }
}

/// Sends each operation to one node after the other, until one responds with its result.
pub struct Client {
    /// The first node is the one that may lead.
    nodes: Vec<NodeId>,
    sequence: Sequence,
    pending: Option<Operation>,
    /// The ticks until the next attempt.
    ticks_left: u32,
}

impl Client {
    fn send(&mut self) -> Action<Request> {
        let Some(operation) = self.pending else { return Action::Wait };
        self.ticks_left = ELECTION_TICKS;
        Action::Send(self.nodes[0], Request { sequence: self.sequence, operation })
    }
}

impl judge::Client<Store> for Client {
    fn new(_: ClientId, nodes: Vec<NodeId>) -> Self {
        Client { nodes, sequence: 0, pending: None, ticks_left: 0 }
    }

    fn begin(&mut self, operation: Operation) -> Action<Request> {
        self.sequence += 1;
        self.pending = Some(operation);
        self.send()
    }

    fn tick(&mut self) -> Action<Request> {
        self.ticks_left = self.ticks_left.saturating_sub(1);
        if self.ticks_left > 0 || self.pending.is_none() {
            return Action::Wait;
        }
        self.nodes.rotate_left(1);
        self.send()
    }

    fn step(&mut self, from: NodeId, response: Response) -> Action<Request> {
        if response.sequence != self.sequence || self.pending.is_none() {
            return Action::Wait;
        }
        if let Some(value) = response.value {
            self.pending = None;
            return Action::Return(value);
        }
        if from == self.nodes[0] {
            // Without a leader, an immediate retry would circle as fast as the network allows.
            self.ticks_left = 1;
        }
        Action::Wait
    }
}
