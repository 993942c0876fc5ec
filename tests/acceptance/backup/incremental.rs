//! Incremental backups of clusters of real processes.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use backup::{Content, Error, Location, Manifest, Options, restore, save, save_and_keep};
use bytes::Bytes;
use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::{Client, Timestamp};
use tokio::task::JoinSet;

use crate::gc::{collect_garbage, leases_ended};

type Pairs = Vec<(Bytes, Bytes)>;

async fn start(stores: usize) -> (Cluster, Client) {
    let cluster = Cluster::start(stores, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    (cluster, client)
}

async fn read(client: &Client, at: Timestamp) -> Pairs {
    client.snapshot(at).scan(..).await.unwrap()
}

/// Writes some keys, and deletes others. From round to round, keys are changed, deleted, and written again.
async fn change(client: &Client, round: usize) {
    let mut txn = client.begin().await.unwrap();
    for number in 0..1000_usize {
        let key = format!("k{number:04}");
        match (number + round * number / 7 + round) % 5 {
            0 => txn.put(key, vec![b'a' + u8::try_from(round).unwrap(); number * 5]).unwrap(),
            1 => txn.delete(key).unwrap(),
            _ if round == 0 => txn.put(key, "first").unwrap(),
            _ => {}
        }
    }
    txn.put(format!("deleted at once {round}"), "").unwrap();
    txn.commit().await.unwrap().settled().await;
    let mut txn = client.begin().await.unwrap();
    txn.delete(format!("deleted at once {round}")).unwrap();
    txn.commit().await.unwrap().settled().await;
}

/// Splits a region, and moves the leadership of the right part to another store.
async fn rearrange(client: &Client, round: usize) {
    let mut boundary = Vec::new();
    codec::bytes::encode(&mut boundary, format!("k{:04}", 200 * round + 100).as_bytes());
    client.admin().split(boundary.clone()).await.unwrap();
    eventually("another leader", async || {
        let found = client.scheduler().region(&boundary).await.unwrap()?;
        let leader = found.leader?;
        let other = found.region.peers.iter().find(|peer| peer.id != leader.id)?;
        client.admin().transfer_leader(&found.region, *other).await.ok()
    })
    .await;
}

/// Saves the cluster while an application changes keys.
async fn save_busy(client: &Client, path: &Path, content: Content<'_>) -> Manifest {
    let writer = client.clone();
    let mut running = JoinSet::new();
    let is_saved = Arc::new(AtomicBool::new(false));
    let is_over = Arc::clone(&is_saved);
    running.spawn(async move {
        for number in (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let write = async |txn: &mut tinykv_client::Transaction| {
                txn.put(format!("busy{}", number % 20), number.to_string())?;
                txn.delete(format!("busy{}", number * 7 % 20))
            };
            writer.transact(write).await.unwrap();
        }
    });
    let manifest = save(client, &Location::local(path), content, None, &mut |_| ()).await.unwrap();
    is_saved.store(true, Ordering::Relaxed);
    running.join_all().await;
    manifest
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_restores_the_state_at_its_last_timestamp() {
    let home = tempfile::tempdir().unwrap();
    let path = |round: usize| home.path().join(format!("backup{round}"));
    let (mut old, client) = start(3).await;
    let mut saved = Vec::new();
    for round in 0..4 {
        change(&client, round).await;
        rearrange(&client, round).await;
        let before = path(round.max(1) - 1);
        let content = if round == 0 { Content::FirstOfChain } else { Content::Since(&before) };
        let manifest = save_busy(&client, &path(round), content).await;
        let at = Timestamp::new(manifest.timestamp);
        saved.push((read(&client, at).await, manifest));
        if round == 2 {
            old.kill_scheduler();
            old.start_scheduler();
        }
        // The delete records since this backup remain, and older ones are deleted.
        assert_eq!(collect_garbage(&client).await, at);
    }
    for (pairs, manifest) in &saved[1..] {
        assert!(manifest.deleted() > 100, "{}", manifest.deleted());
        assert!(manifest.pairs() < pairs.len() as u64, "only changes must be saved");
    }

    // Without the service safe point, GC removes the delete records.
    let last = &saved[3].1;
    let scheduler = client.scheduler();
    scheduler.remove_service_safe_point(&format!("chain-{}", last.timestamp)).await.unwrap();
    collect_garbage(&client).await;
    let rejected =
        save(&client, &Location::local(path(4)), Content::Since(&path(3)), None, &mut |_| ()).await;
    let rejected = rejected.unwrap_err().to_string();
    assert!(rejected.contains("make a full backup"), "{rejected}");
    assert!(!path(4).exists());

    // A corrupt file in the middle interrupts the restore, and the next attempt continues it.
    let file = path(1).join(saved[1].1.files[0].name());
    let intact = fs::read(&file).unwrap();
    let (_new, client) = start(1).await;
    let attempt = async |round| {
        restore(&client, &Location::local(path(round)), Options::default(), &mut |_| ()).await
    };
    let spoil = &mut |_| fs::write(&file, &intact[1..]).unwrap();
    let error =
        restore(&client, &Location::local(path(3)), Options::default(), spoil).await.unwrap_err();
    assert!(matches!(&error, Error::Corrupt(corrupt) if corrupt.backup == "backup1"), "{error}");
    fs::write(&file, intact).unwrap();
    let restored = attempt(3).await.unwrap();
    assert_eq!((restored.backups, &restored.manifest), (4, last));
    let now = client.timestamp().await.unwrap();
    assert!(read(&client, now).await == saved[3].0, "the restored pairs differ");

    let (_new, client) = start(1).await;
    restore(&client, &Location::local(path(2)), Options::default(), &mut |_| ()).await.unwrap();
    let now = client.timestamp().await.unwrap();
    assert!(read(&client, now).await == saved[2].0, "the restored pairs differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_series_begins_again_with_a_full_backup() {
    let home = tempfile::tempdir().unwrap();
    let (_cluster, client) = start(1).await;
    let mut messages = Vec::new();
    let mut directories = Vec::new();
    let mut save = async |messages: &mut Vec<String>| {
        change(&client, directories.len()).await;
        let keep = NonZeroUsize::new(3).unwrap();
        let progress = &mut |line: backup::Report| messages.push(line.into_text());
        let saved =
            save_and_keep(&client, &Location::local(home.path()), keep, true, None, progress)
                .await
                .unwrap();
        directories.push(saved.path);
        (saved.manifest.since.is_some(), saved.deleted)
    };
    assert_eq!(save(&mut messages).await, (false, 0));
    let first = collect_garbage(&client).await;
    assert_eq!(save(&mut messages).await, (true, 0));
    assert_eq!(save(&mut messages).await, (true, 0));
    assert_eq!(save(&mut messages).await, (false, 0), "the kept ones need the first one");
    assert_eq!(save(&mut messages).await, (true, 0));
    assert_eq!(save(&mut messages).await, (true, 3), "nothing needs the first three any more");
    assert!(!messages.iter().any(|line| line.contains("is full")), "{messages:?}");

    assert_eq!(save(&mut messages).await, (false, 0));

    // The service safe point expires, and another client runs GC.
    let held = collect_garbage(&client).await;
    assert!(held > first);
    client.scheduler().remove_service_safe_point(&format!("chain-{}", held.get())).await.unwrap();
    collect_garbage(&client).await;
    messages.clear();
    assert!(!save(&mut messages).await.0);
    let words = "this backup is full: the garbage collection has removed";
    assert!(messages.iter().any(|line| line.starts_with(words)), "{messages:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_keeps_data_despite_empty_or_corrupt_backups() {
    let home = tempfile::tempdir().unwrap();
    let (_cluster, client) = start(1).await;
    let save = async || {
        let keep = NonZeroUsize::new(2).unwrap();
        save_and_keep(&client, &Location::local(home.path()), keep, true, None, &mut |_| ())
            .await
            .unwrap()
    };
    change(&client, 0).await;
    let first = save().await;
    assert!(save().await.manifest.since.is_some());
    let mut txn = client.begin().await.unwrap();
    for (key, _) in txn.scan(..).await.unwrap() {
        txn.delete(key).unwrap();
    }
    txn.commit().await.unwrap().settled().await;
    assert_eq!(save().await.deleted, 0, "an empty full backup must delete nothing");
    let empty = save().await;
    assert_eq!((empty.deleted, empty.manifest.pairs()), (0, 0), "empty incremental backup");

    change(&client, 1).await;
    let full = save().await;
    assert!(full.manifest.since.is_none() && full.deleted > 0 && !first.path.exists());
    change(&client, 2).await;
    let file = full.path.join(full.manifest.files[0].name());
    let intact = fs::read(&file).unwrap();
    fs::write(&file, &intact[1..]).unwrap();
    let full = save().await;
    assert!(full.manifest.since.is_none(), "a truncated base must force a full backup");
    let file = full.path.join(full.manifest.files[0].name());
    let mut content = fs::read(&file).unwrap();
    content[9] ^= 1;
    fs::write(&file, content).unwrap();
    assert!(save().await.manifest.since.is_none(), "a corrupt base must force a full backup");
}

#[tokio::test(flavor = "multi_thread")]
async fn service_safe_point_of_an_interrupted_series_expires_soon() {
    let home = tempfile::tempdir().unwrap();
    let (_cluster, client) = start(1).await;
    change(&client, 0).await;
    leases_ended(&client).await;
    let location = Location::local(home.path());
    let mut ignored = |_| ();
    let slow =
        save_and_keep(&client, &location, NonZeroUsize::MIN, true, Some(64 << 10), &mut ignored);
    let listed = eventually("a service safe point", async || {
        client.scheduler().service_safe_points().await.unwrap().pop()
    });
    let hold = tokio::select! {
        saved = slow => panic!("it was too fast to be interrupted: {saved:?}"),
        hold = listed => hold,
    };
    assert!(hold.ends < Timestamp::new(hold.timestamp).physical_ms() / 1000 + 300, "{hold:?}");
    assert_eq!(hold.owner, "unverified", "the identity of a connection without TLS");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_delete_fails_a_running_backup_and_makes_the_next_one_full() {
    let home = tempfile::tempdir().unwrap();
    let (_cluster, client) = start(1).await;
    change(&client, 0).await;
    let at = |name: &str| Location::local(home.path().join(name));
    save(&client, &at("first"), Content::Present, None, &mut |_| ()).await.unwrap();
    let mut delete = |_| {
        let runtime = tokio::runtime::Handle::current();
        tokio::task::block_in_place(|| runtime.block_on(client.delete_range("k05"..))).unwrap();
    };
    let error =
        save(&client, &at("failed"), Content::Present, None, &mut delete).await.unwrap_err();
    assert!(error.to_string().contains("a range was deleted during the backup"), "{error}");
    for (base, name, is_full) in [("first", "second", true), ("second", "third", false)] {
        let base = home.path().join(base);
        let saved = save(&client, &at(name), Content::Since(&base), None, &mut |_| ()).await;
        assert_eq!(saved.unwrap().since.is_none(), is_full, "{name}");
    }
}
