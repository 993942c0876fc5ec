//! Searches the history for a cycle of dependencies, which no serial order can explain (Adya, 1999).
//!
//! | A is before B if | |
//! |---|---|
//! | B has read the version that A wrote | write-read |
//! | B wrote the next version of a key after A | write-write |
//! | B wrote the next version of a key that A has read | read-write |
//! | A returned before B began | real time |
//!
//! A range read counts as a read of each key that the range can contain, so a phantom is a read-write dependency.

use std::collections::BTreeMap;

use bytes::Bytes;
use storage::txn::Mutation;

use super::Verdict;
use super::history::{Observed, Read};
use crate::store::Property;

pub(super) static ACYCLIC: Property = Property {
    name: "the dependencies of all operations have no cycle",
    source: "strict serializability",
};

/// An operation that has taken effect.
pub(super) struct Node<'a> {
    pub(super) observed: &'a Observed,
    /// Zero without writes.
    pub(super) commit_ts: u64,
    pub(super) writes: &'a [Mutation],
}

/// A version of a key. The first one is its absence at the start, which has no writer.
#[derive(Clone, Copy, Default)]
struct Version<'a> {
    commit_ts: u64,
    value: Option<&'a Bytes>,
    writer: Option<usize>,
}

/// The operations, followed by one vertex for each moment at which one has returned.
struct Graph {
    predecessors: Vec<Vec<usize>>,
}

/// Fails if there is a cycle.
pub(super) fn check(nodes: &[Node<'_>]) -> Verdict {
    let mut graph = Graph { predecessors: vec![Vec::new(); nodes.len()] };
    let versions = versions(nodes);
    for pair in versions.values().flat_map(|versions| versions.windows(2)) {
        graph.order(pair[0].writer, pair[1].writer);
    }
    for (reader, node) in nodes.iter().enumerate() {
        for read in &node.observed.reads {
            if let Some(versions) = versions.get(&read.key) {
                graph.add_read(reader, read, versions);
            }
        }
    }
    graph.add_real_time(nodes);
    let cycle = graph.cycle();
    ACYCLIC.require(cycle.is_empty(), || {
        let describe = |node: &Node<'_>| {
            format!("\n{:?} writes {:?} at {}", node.observed, node.writes, node.commit_ts)
        };
        cycle.iter().filter_map(|vertex| nodes.get(*vertex)).map(describe).collect()
    })
}

fn versions<'a>(nodes: &[Node<'a>]) -> BTreeMap<&'a Bytes, Vec<Version<'a>>> {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for (writer, node) in nodes.iter().enumerate() {
        for write in node.writes.iter().filter(|write| !matches!(write, Mutation::Lock(_))) {
            let value = if let Mutation::Put(_, value) = write { Some(value) } else { None };
            let version = Version { commit_ts: node.commit_ts, value, writer: Some(writer) };
            by_key.entry(write.key()).or_insert_with(|| vec![Version::default()]).push(version);
        }
    }
    for versions in by_key.values_mut() {
        versions.sort_by_key(|version| version.commit_ts);
    }
    by_key
}

impl Graph {
    fn order(&mut self, earlier: Option<usize>, later: Option<usize>) {
        if let Some((earlier, later)) = earlier.zip(later).filter(|(one, other)| one != other) {
            self.predecessors[later].push(earlier);
        }
    }

    /// Values are unique, but a missing key may stem from any delete in the time of the read. Then only those
    /// dependencies are added that hold for all of them.
    fn add_read(&mut self, reader: usize, read: &Read, versions: &[Version<'_>]) {
        let newest_at = |ts: u64| versions.partition_point(|version| version.commit_ts <= ts) - 1;
        let possible = match read.value {
            Some(_) => 0..=versions.len() - 1,
            None => newest_at(*read.at.start())..=newest_at(*read.at.end()),
        };
        let mut seen = possible.filter(|index| versions[*index].value == read.value.as_ref());
        let Some(first) = seen.next() else { return };
        let last = seen.next_back().unwrap_or(first);
        self.order(versions[first].writer, Some(reader));
        self.order(Some(reader), versions.get(last + 1).and_then(|next| next.writer));
    }

    fn add_real_time(&mut self, nodes: &[Node<'_>]) {
        let end = |(index, node): (usize, &Node<'_>)| Some((node.observed.ended?, index));
        let mut ends: Vec<(u64, usize)> = nodes.iter().enumerate().filter_map(end).collect();
        ends.sort_unstable();
        let moment_after = |count: usize| Some(nodes.len() + count.checked_sub(1)?);
        for (count, (_, node)) in ends.iter().enumerate() {
            self.predecessors.push([*node].into_iter().chain(moment_after(count)).collect());
        }
        for (index, node) in nodes.iter().enumerate() {
            let returned = ends.partition_point(|(ended, _)| *ended < node.observed.began);
            self.order(moment_after(returned), Some(index));
        }
    }

    /// Returns the vertices of a cycle, each after the next one, or none.
    fn cycle(&self) -> Vec<usize> {
        let mut is_finished = vec![false; self.predecessors.len()];
        let mut is_on_path = is_finished.clone();
        for root in 0..self.predecessors.len() {
            let mut path = vec![(root, self.predecessors[root].iter())];
            while let Some((vertex, rest)) = path.last_mut() {
                is_on_path[*vertex] = true;
                let Some(&next) = rest.find(|next| !is_finished[**next]) else {
                    is_finished[*vertex] = true;
                    path.pop();
                    continue;
                };
                if is_on_path[next] {
                    return path.iter().map(|step| step.0).skip_while(|it| *it != next).collect();
                }
                path.push((next, self.predecessors[next].iter()));
            }
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A misses `x` and writes `y`. B writes `x`. A get that misses `y` must not begin after B has returned.
    #[test]
    fn real_time_closes_a_cycle() {
        let missing = |key: &'static str| Read { key: key.into(), value: None, at: 1..=1 };
        let observed = |began, ended, reads| Observed { began, ended: Some(ended), reads };
        let [x, y] = ["x", "y"].map(|key| [Mutation::Put(key.into(), "1".into())]);
        for (get_begins, is_acyclic) in [(3, true), (6, false)] {
            let a = observed(1, 9, vec![missing("x")]);
            let b = observed(2, 5, Vec::new());
            let get = observed(get_begins, 7, vec![missing("y")]);
            let nodes = [
                Node { observed: &a, commit_ts: 3, writes: &y },
                Node { observed: &b, commit_ts: 4, writes: &x },
                Node { observed: &get, commit_ts: 0, writes: &[] },
            ];
            assert_eq!(check(&nodes).is_ok(), is_acyclic);
        }
    }
}
