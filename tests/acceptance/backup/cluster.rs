//! Backups and restores on clusters of real processes.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use backup::{
    Content, DataFile, Error, Location, Manifest, Options, Restored, marker, restore, resume, save,
};
use bytes::Bytes;
use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::{Client, KeyRange, Timestamp};
use tokio::task::JoinSet;

use crate::gc::{collect_garbage, leases_ended};

type Pairs = Vec<(Bytes, Bytes)>;

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    (cluster, client)
}

/// Writes keys with values of different sizes, and returns them. The last ones are in a region of their own.
async fn fill(client: &Client) -> Pairs {
    let mut txn = client.begin().await.unwrap();
    for number in 0..3000_usize {
        txn.put(format!("k{number:04}"), vec![b'v'; number % 2000]).unwrap();
    }
    txn.commit().await.unwrap().settled().await;
    let mut boundary = Vec::new();
    codec::bytes::encode(&mut boundary, b"k2500");
    client.admin().split(boundary).await.unwrap();
    eventually("the scheduler to know both regions", async || {
        let regions = client.scheduler().scan_regions(b"", b"", 10).await.unwrap();
        (regions.len() == 2).then_some(())
    })
    .await;
    read(client).await
}

async fn read(client: &Client) -> Pairs {
    client.begin().await.unwrap().scan(..).await.unwrap()
}

async fn save_to(client: &Client, path: &Path) -> backup::Result<Manifest> {
    save(client, &Location::local(path), Content::Present, None, &mut |_| ()).await
}

async fn restore_from(client: &Client, path: &Path, options: Options) -> backup::Result<Restored> {
    restore(client, &Location::local(path), options, &mut |_| ()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_a_snapshot_and_is_restored_into_a_new_cluster() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let (mut old, client) = start().await;
    let pairs = fill(&client).await;

    // The scheduler is down when the backup begins.
    old.kill_scheduler();
    let (manifest, ()) = tokio::join!(save_to(&client, &path), async { old.start_scheduler() });
    let manifest = manifest.unwrap();
    assert_eq!(manifest.pairs(), 3000);
    drop(old);

    let (_new, client) = start().await;
    let restored = restore_from(&client, &path, Options::default()).await.unwrap();
    assert_eq!(restored, Restored { manifest, backups: 1, missing: Vec::new() });
    assert!(read(&client).await == pairs, "all keys and values, and no restore marker");
    eventually("a region for each file", async || {
        let found = client.scheduler().region(b"z").await.unwrap()?;
        (found.region.start_key == codec::boundary::at(b"k2500")).then_some(())
    })
    .await;

    let rejected = restore_from(&client, &path, Options::default()).await.unwrap_err();
    assert!(rejected.to_string().contains("the cluster contains data"), "{rejected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_scatters_its_regions() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let (old, client) = start().await;
    // A file for each key. The scheduler moves a region only when it knows a second one.
    for key in ["a", "b", "c", "d", "e"] {
        let mut txn = client.begin().await.unwrap();
        txn.put(key, vec![b'v'; 1 << 20]).unwrap();
        txn.commit().await.unwrap();
        let split = async || client.admin().split(codec::boundary::at(key.as_bytes())).await.ok();
        eventually("a split", split).await;
    }
    let pairs = read(&client).await;
    save_to(&client, &path).await.unwrap();
    drop(old);

    // Without balancing, only the restore can give the fourth store a replica.
    let scheduler = vec!["schedule.region-schedule-limit=0"];
    let store = vec!["raftstore.region-heartbeat-period=200ms"];
    let new = Cluster::start(4, &Settings { scheduler, store, ..Settings::default() });
    let client = Client::connect(new.address()).await.unwrap();
    let stores_in_use = async |count: usize| {
        let regions = client.scheduler().scan_regions(b"", b"", 10).await.ok()?;
        let voters = regions.iter().flat_map(|found| found.region.voters());
        (voters.map(|peer| peer.store_id).collect::<BTreeSet<_>>().len() == count).then_some(())
    };
    eventually("three replicas", async || stores_in_use(3).await).await;
    // A store gets no peer before its first heartbeat.
    let all_have_reported = async || {
        let stores = client.scheduler().store_statuses().await.ok()?;
        (stores.iter().filter(|store| store.stats.is_some()).count() == 4).then_some(())
    };
    eventually("a heartbeat of each store", all_have_reported).await;
    restore_from(&client, &path, Options::default()).await.unwrap();
    eventually("a replica on each store", async || stores_in_use(4).await).await;
    assert!(read(&client).await == pairs, "the restored pairs differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_continues_and_blocks_all_others() {
    let home = tempfile::tempdir().unwrap();
    let [path, other] = ["backup", "other"].map(|name| home.path().join(name));
    let (_old, client) = start().await;
    let pairs = fill(&client).await;
    let manifest = save_to(&client, &path).await.unwrap();
    save_to(&client, &other).await.unwrap();

    // A corrupt backup leaves the cluster as it is.
    let second = path.join(manifest.files[1].name());
    let intact = std::fs::read(&second).unwrap();
    let mut corrupt = intact.clone();
    corrupt[1000] ^= 1;
    std::fs::write(&second, &corrupt).unwrap();
    let (_new, client) = start().await;
    let error = restore_from(&client, &path, Options::default()).await.unwrap_err();
    assert!(matches!(&error, Error::Corrupt(corrupt) if corrupt.file == manifest.files[1]));
    assert_eq!(save_to(&client, &home.path().join("empty")).await.unwrap().pairs(), 0);

    // Corruption after the verification interrupts the restore.
    std::fs::write(&second, &intact).unwrap();
    let spoil = &mut |_| std::fs::write(&second, &corrupt).unwrap();
    restore(&client, &Location::local(&path), Options::default(), spoil).await.unwrap_err();
    assert!(client.begin().await.unwrap().get(marker::KEY).await.unwrap().is_some());

    let rejected = restore_from(&client, &other, Options::default()).await.unwrap_err();
    assert!(rejected.to_string().contains("unfinished restore of another backup"), "{rejected}");
    // The restore may have stopped before its first key.
    client.raw().put("half", "1").await.unwrap();
    let rejected = save_to(&client, &home.path().join("half")).await.unwrap_err();
    assert!(rejected.to_string().contains("a restore is unfinished"), "{rejected}");
    client.raw().delete("half").await.unwrap();

    // Files that were completed in another generation of `recover` are restored again.
    let mut txn = client.begin().await.unwrap();
    let value = txn.get(marker::KEY).await.unwrap().unwrap();
    let (id, _) = str::from_utf8(&value).unwrap().split_once(' ').unwrap();
    txn.put(marker::KEY, format!("{id} 7 9 {}", manifest.files.len())).unwrap();
    txn.commit().await.unwrap().settled().await;

    std::fs::write(&second, &intact).unwrap();
    restore_from(&client, &path, Options::default()).await.unwrap();
    assert!(read(&client).await == pairs, "the restored pairs differ");

    // Another new cluster gets the rest without the corrupt file.
    std::fs::write(&second, &corrupt).unwrap();
    let (_new, client) = start().await;
    let skip = Options { skip_corrupt: true };
    let restored = restore_from(&client, &path, skip).await.unwrap();
    let missing: Vec<&DataFile> = restored.missing.iter().map(|corrupt| &corrupt.file).collect();
    assert_eq!(missing, [&manifest.files[1]]);
    assert!(read(&client).await == pairs[..2500], "the restored pairs differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_of_two_concurrent_restores_wins() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let (_old, client) = start().await;
    let pairs = fill(&client).await;
    save_to(&client, &path).await.unwrap();
    let (_new, client) = start().await;
    let (first, second) = tokio::join!(
        restore_from(&client, &path, Options::default()),
        restore_from(&client, &path, Options::default()),
    );
    let words = ["another restore has begun", "the cluster contains data"];
    let rejected: Vec<String> = [first, second]
        .into_iter()
        .filter_map(Result::err)
        .map(|error| error.to_string())
        .collect();
    assert_eq!(rejected.len(), 1, "{rejected:?}");
    assert!(words.iter().any(|words| rejected[0].contains(words)), "{rejected:?}");
    assert!(read(&client).await == pairs, "the restored pairs differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_kinds_of_keys_are_restored_whatever_the_boundaries() {
    let home = tempfile::tempdir().unwrap();
    let [path, next] = ["backup", "next"].map(|name| home.path().join(name));
    let (_old, client) = start().await;
    for boundary in ["\0", "user000030", "user000060"] {
        client.admin().split(boundary).await.unwrap();
    }
    let raw = client.raw();
    let mut txn = client.begin().await.unwrap();
    for number in 0..100 {
        raw.put(format!("user{number:06}"), vec![b'v'; number]).await.unwrap();
        txn.put(format!("user{number:06}"), "transactional").unwrap();
    }
    txn.commit().await.unwrap().settled().await;
    let manifest = save_to(&client, &path).await.unwrap();
    assert_eq!((manifest.pairs(), manifest.raw_pairs()), (200, 100));

    raw.delete("user000007").await.unwrap();
    raw.put(marker::KEY, "only data").await.unwrap();
    let mut txn = client.begin().await.unwrap();
    txn.put("apple", "red").unwrap();
    txn.delete("user000008").unwrap();
    txn.commit().await.unwrap().settled().await;
    let manifest = save(&client, &Location::local(&next), Content::Since(&path), None, &mut |_| ())
        .await
        .unwrap();
    assert_eq!((manifest.pairs(), manifest.raw_pairs(), manifest.deleted()), (101, 100, 1));

    let (_new, other) = start().await;
    other.raw().put("hello", "").await.unwrap();
    let rejected = restore_from(&other, &next, Options::default()).await.unwrap_err();
    assert!(rejected.to_string().contains("the cluster contains data"), "{rejected}");
    other.raw().delete("hello").await.unwrap();
    // A batch of raw keys then spans two regions.
    other.admin().split("user000045").await.unwrap();
    restore_from(&other, &next, Options::default()).await.unwrap();
    assert_eq!(
        other.raw().scan(..).limit(1000).await.unwrap(),
        raw.scan(..).limit(1000).await.unwrap()
    );
    assert_eq!(read(&other).await, read(&client).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_state_is_saved_until_the_garbage_collection_removes_it() {
    let home = tempfile::tempdir().unwrap();
    let [path, late] = ["backup", "late"].map(|name| home.path().join(name));
    let (_cluster, client) = start().await;
    let pairs = fill(&client).await;
    let before = client.timestamp().await.unwrap();
    let mut txn = client.begin().await.unwrap();
    for (key, _) in &pairs {
        txn.delete(key.clone()).unwrap();
    }
    txn.commit().await.unwrap();
    let manifest = save(&client, &Location::local(&path), Content::At(before), None, &mut |_| ())
        .await
        .unwrap();
    assert_eq!((manifest.pairs(), manifest.timestamp), (3000, before.get()));

    collect_garbage(&client).await;
    let rejected = save(&client, &Location::local(&late), Content::At(before), None, &mut |_| ())
        .await
        .unwrap_err();
    assert!(rejected.to_string().contains("garbage collection has removed"), "{rejected}");
    let rejected =
        save(&client, &Location::local(&late), Content::At(Timestamp::MAX), None, &mut |_| ())
            .await
            .unwrap_err();
    assert!(rejected.to_string().contains("is in the future"), "{rejected}");

    // All keys are deleted, so the cluster is empty.
    restore_from(&client, &path, Options::default()).await.unwrap();
    assert!(read(&client).await == pairs, "the restored pairs differ");
}

/// Reports its first write, and then waits until the other end of `resumed` is dropped.
struct Paused {
    reached: SyncSender<()>,
    resumed: Receiver<()>,
}

impl Write for Paused {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        if self.reached.try_send(()).is_ok() {
            let _ = tokio::task::block_in_place(|| self.resumed.recv());
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn export_is_a_snapshot_or_fails() {
    let (_cluster, client) = start().await;
    fill(&client).await;
    for is_collected in [false, true] {
        let (reached, first_write) = sync_channel(1);
        let (resume, resumed) = sync_channel(1);
        let mut out = Paused { reached, resumed };
        let exporter = client.clone();
        let mut running = JoinSet::new();
        running.spawn(async move {
            let all = KeyRange::from(..);
            backup::export(&exporter, None, None, all, &mut out, &mut |_| ()).await
        });
        tokio::task::block_in_place(|| first_write.recv()).unwrap();
        let mut txn = client.begin().await.unwrap();
        txn.put(format!("new{is_collected}"), "written meanwhile").unwrap();
        txn.commit().await.unwrap().settled().await;
        let held = collect_garbage(&client).await.get();
        if is_collected {
            client.scheduler().remove_service_safe_point(&format!("export-{held}")).await.unwrap();
            collect_garbage(&client).await;
        }
        drop(resume);
        match running.join_next().await.unwrap().unwrap() {
            Ok(keys) => assert_eq!((keys, is_collected), (3000, false)),
            Err(error) => {
                assert!(is_collected, "{error}");
                assert!(error.to_string().contains("versions that the export needs"), "{error}");
            }
        }
    }
}

#[tokio::test]
async fn interrupted_backup_resumes_at_its_timestamp() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("backup");
    let location = Location::local(&path);
    let (_cluster, client) = start().await;
    let pairs = fill(&client).await;
    // At this rate, the smaller region takes a second, and the other one some more.
    let mut ignored = |_| ();
    let slow = save(&client, &location, Content::Present, Some(500_000), &mut ignored);
    let a_file = eventually("the first complete region", async || {
        let record = std::fs::read_to_string(path.join("manifest.incomplete")).ok()?;
        record.contains("checksum").then_some(())
    });
    tokio::select! {
        saved = slow => panic!("it was too fast to be interrupted: {saved:?}"),
        () = a_file => {}
    }
    let mut txn = client.begin().await.unwrap();
    txn.put("k0000", "written later").unwrap();
    txn.commit().await.unwrap();

    let mut messages = Vec::new();
    let manifest = resume(&client, &location, None, &mut |line| messages.push(line.into_text()))
        .await
        .unwrap();
    assert_eq!(messages[0], "continuing after 1 files, 0 MiB");
    assert_eq!((manifest.pairs(), manifest.files.len()), (3000, 2));
    leases_ended(&client).await;
    assert_eq!(client.scheduler().service_safe_points().await.unwrap(), []);
    let again = resume(&client, &location, None, &mut |_| ()).await.unwrap_err().to_string();
    assert!(again.contains("contains a complete backup"), "{again}");
    let (_new, client) = start().await;
    restore_from(&client, &path, Options::default()).await.unwrap();
    assert_eq!(read(&client).await, pairs);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_delete_ends_a_backup_at_once_and_frees_its_safe_point() {
    let home = tempfile::tempdir().unwrap();
    let location = Location::local(home.path().join("backup"));
    let (_cluster, client) = start().await;
    fill(&client).await;
    let blocks_gc = async || {
        let all = client.scheduler().service_safe_points().await.unwrap();
        all.iter().any(|it| it.name.starts_with("backup-"))
    };
    let delete = async {
        eventually("the start of the backup", async || blocks_gc().await.then_some(())).await;
        client.delete_range("k2999".."l").await.unwrap();
    };
    // At this rate, the backup would take most of an hour.
    let mut progress = |_| ();
    let slow = save(&client, &location, Content::Present, Some(1000), &mut progress);
    let (saved, ()) =
        tokio::join!(tokio::time::timeout(std::time::Duration::from_mins(1), slow), delete);
    assert!(matches!(saved, Ok(Err(Error::SnapshotLost(_)))), "{saved:?}");
    assert!(!blocks_gc().await);
}
