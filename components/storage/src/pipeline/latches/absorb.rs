//! Lets a command take over the latches of other commands, so that it can execute them as well.

use std::collections::BTreeSet;
use std::task::Waker;

use bytes::Bytes;

use super::{Acquire, LatchGuard, Queues};

/// Identifies a command while it holds latches or waits for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CommandId(u64);

impl Acquire {
    pub(crate) fn id(&self) -> CommandId {
        CommandId(self.0.as_ref().expect("the command still waits").command)
    }

    /// Returns whether the command has all its latches already.
    pub(crate) fn is_granted(&self) -> bool {
        self.0.as_ref().is_some_and(|guard| guard.latches.lock().is_granted(guard.command))
    }
}

impl LatchGuard {
    /// Takes the latches of further keys, unless another command holds or needs one of them.
    pub(crate) fn try_extend<'a>(&self, keys: impl Iterator<Item = &'a Bytes> + Clone) -> bool {
        let mut queues = self.latches.lock();
        let is_free = |key| queues.by_key.get(key).is_none_or(|queue| *queue == [self.command]);
        if !keys.clone().all(is_free) || queues.is_in_range(keys.clone()) {
            return false;
        }
        let Queues { by_key, commands, .. } = &mut *queues;
        let own = commands.get_mut(&self.command).expect("a guard has its command");
        for key in keys {
            if own.keys.insert(key.clone()) {
                by_key.insert(key.clone(), [self.command].into());
            }
        }
        true
    }

    /// Offers `take` each command that only this one keeps from running, and takes over the latches of those for which
    /// it returns true. They stop waiting, and hold no latch. No command is overtaken.
    pub(crate) fn absorb(&self, mut take: impl FnMut(CommandId) -> bool) {
        let mut queues = self.latches.lock();
        let is_contended = |key: &&Bytes| queues.by_key[*key].len() > 1;
        let own = &queues.commands[&self.command].keys;
        let mut keys: Vec<Bytes> = own.iter().filter(is_contended).cloned().collect();
        let mut offered = BTreeSet::new();
        let mut wakers = Vec::new();
        while let Some(key) = keys.pop() {
            if let Some(&next) = queues.by_key[&key].get(1)
                && offered.insert(next)
                && queues.waits_only_for(next, self.command)
                && take(CommandId(next))
            {
                // The commands behind `next` now wait for this command, so their queues are visited
                // again.
                keys.extend(queues.commands[&next].keys.iter().cloned());
                wakers.extend(queues.transfer(next, self.command));
            }
        }
        drop(queues);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Queues {
    fn waits_only_for(&self, command: u64, holder: u64) -> bool {
        let is_next_for = |key: &Bytes| {
            let first_other = self.by_key[key].iter().find(|queued| **queued != holder);
            first_other == Some(&command)
        };
        self.commands[&command].keys.iter().all(is_next_for)
    }

    /// Gives all latches of a waiting command to the one for which it waits. Returns the waker of the former.
    fn transfer(&mut self, command: u64, holder: u64) -> Option<Waker> {
        let waiting = self.commands.get_mut(&command).expect("a queued command is in `commands`");
        let keys = std::mem::take(&mut waiting.keys);
        let waker = waiting.waker.take();
        waiting.missing = 0;
        self.waiting -= 1;
        for key in &keys {
            let queue = self.by_key.get_mut(key).expect("a command is in the queues of its keys");
            if queue[0] == holder {
                queue.remove(1);
            } else {
                queue[0] = holder;
            }
        }
        self.commands.get_mut(&holder).expect("a guard has its command").keys.extend(keys);
        waker
    }
}
