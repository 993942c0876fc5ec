//! A random bit flips in a random file. The scrub must find it, and the engine must then serve the readable keys.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use util::Rng;

use crate::{
    Cf, Config, Damage, Durability, Engine, Engines, Error, KeyRange, Layout, OpenMode, Recovery,
    Result, Rocks, WriteBatch,
};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn read(engine: &dyn Engine, cf: Cf, range: KeyRange<'_>) -> Result<Rows> {
    let snapshot = engine.snapshot()?;
    let mut cursor = snapshot.cursor(cf, range)?;
    let mut rows = Rows::new();
    cursor.seek_to_first()?;
    while cursor.is_valid() {
        rows.insert(cursor.key().to_vec(), cursor.value().to_vec());
        cursor.next()?;
    }
    Ok(rows)
}

/// Creates the engines of a store, and returns its kv engine.
fn create(home: &Path) -> Rocks {
    let config = Config::default();
    drop(Engines::open(home, &config, OpenMode::CreateIfMissing).unwrap());
    Rocks::open(&home.join("kv"), Layout::Kv, &config, OpenMode::MustExist, Recovery::PointInTime)
        .unwrap()
}

/// Writes three overlapping files, the first of them in the last level.
fn fill(engine: &Rocks, cf: Cf, rng: &mut Rng) {
    for file in 0..3 {
        let mut batch = WriteBatch::new();
        for _ in 0..1500 {
            let key = format!("{:04}", rng.below(2000));
            match rng.below(3) {
                0 => batch.delete(cf, key),
                size => batch.put(
                    cf,
                    key,
                    rng.next_u64().to_be_bytes().repeat(if size == 1 { 30 } else { 70 }),
                ),
            }
        }
        engine.write(&batch, Durability::Unsynced).unwrap();
        engine.flush().unwrap();
        if file == 0 {
            engine.db().compact_range_cf(
                engine.db().cf_handle(cf.name()).unwrap(),
                None::<&[u8]>,
                None::<&[u8]>,
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn a_damaged_engine_takes_writes_and_never_reads_wrongly(seed: u64, restarts: bool, cf in prop::sample::select(&[Cf::Default, Cf::Write, Cf::Raw][..])) {
        let mut rng = Rng::new(seed);
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("kv");
        let config = Config::default();
        let damage = Damage::of(&path);
        let engine = create(home.path());
        fill(&engine, cf, &mut rng);
        let expected = read(&engine, cf, KeyRange::ALL).unwrap();
        engine.scrub(&mut || true).unwrap();
        prop_assert!(damage.is_empty());

        let files = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path());
        let files: Vec<_> = files.filter(|file| Damage::is_data_file(file)).collect();
        let file = rng.pick(&files).unwrap();
        let mut content = fs::read(file).unwrap();
        // The index and the footer are small, and are read when the engine opens.
        let span = *rng.pick(&[64, 2048, u64::MAX]).unwrap();
        let from_end = rng.below(span.min(content.len() as u64));
        let offset = content.len() - 1 - usize::try_from(from_end).unwrap();
        content[offset] ^= 1 << rng.below(8);
        fs::write(file, content).unwrap();
        prop_assert!(engine.scrub(&mut || true).is_err_and(|error| error.is_corrupt()));
        prop_assert!(damage.corrupt().iter().eq([file.file_name().unwrap().to_str().unwrap()]));
        let engine: Arc<dyn Engine> = if restarts {
            drop(engine);
            Engines::open(home.path(), &config, OpenMode::MustExist).unwrap().kv
        } else {
            engine.adjust_to_damage().unwrap();
            Arc::new(engine)
        };
        // These files would start a compaction, which would meet the corrupt one.
        for _ in 0..20 {
            let mut batch = WriteBatch::new();
            batch.delete(cf, "0");
            batch.delete(cf, "9");
            engine.write(&batch, Durability::Unsynced).unwrap();
            engine.flush().unwrap();
        }
        for key in (0..2000).step_by(7).map(|number| format!("{number:04}").into_bytes()) {
            match engine.get(cf, &key) {
                Ok(found) => prop_assert_eq!(found.as_deref(), expected.get(&key).map(Vec::as_slice)),
                Err(error) => prop_assert!(error.is_corrupt(), "{error}"),
            }
        }
    }
}

#[test]
fn only_a_file_that_was_unreadable_and_no_longer_is_can_be_forgotten() {
    let home = tempfile::tempdir().unwrap();
    let damage = Damage::of(home.path());
    let unreadable = |name: &str| Error::Unreadable { path: name.into(), reason: String::new() };
    for name in ["1.sst", "2.sst"] {
        fs::write(home.path().join(name), "content").unwrap();
        damage.record(&unreadable(name));
    }
    damage.record(&Error::Corrupt { path: "1.sst".into(), reason: String::new() });
    // The reads of a directory fail.
    fs::create_dir(home.path().join("3.sst")).unwrap();
    damage.record(&unreadable("3.sst"));

    damage.forget_readable();
    assert_eq!(Vec::from_iter(damage.corrupt()), ["1.sst"]);
    assert_eq!(Vec::from_iter(damage.unreadable()), ["3.sst"]);
}

#[test]
fn a_record_that_cannot_be_listed_counts_as_damage() {
    let home = tempfile::tempdir().unwrap();
    let damage = Damage::of(home.path());
    // The listing of a file fails.
    let record = home.path().join("DAMAGED");
    fs::write(&record, "").unwrap();
    damage.forget_readable();
    assert!(!damage.is_empty() && damage.corrupt().is_empty());

    fs::remove_file(record).unwrap();
    assert!(damage.is_empty());
}

#[test]
fn an_engine_with_a_missing_file_still_checks_its_wal() {
    for is_wal_corrupt in [false, true] {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("kv");
        let config = Config::default();
        let open = || Engines::open(home.path(), &config, OpenMode::MustExist).map(|it| it.kv);
        let newest = |extension: &str| {
            let files = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path());
            files.filter(|file| file.extension().is_some_and(|it| it == extension)).max().unwrap()
        };
        let engine = create(home.path());
        fill(&engine, Cf::Write, &mut Rng::new(1));
        // Each record fills a block of the WAL, so that the later ones are readable after a corrupt one.
        for key in ["a", "b", "c"] {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Local, key, vec![0; 40 << 10]);
            engine.write(&batch, Durability::Synced).unwrap();
        }
        drop(engine);
        let table = newest("sst");
        fs::remove_file(&table).unwrap();
        let error = open().err().unwrap();
        assert!(error.is_corrupt(), "{error}");
        Damage::of(&path).record(&error);

        if is_wal_corrupt {
            let mut wal = fs::read(newest("log")).unwrap();
            wal[100] ^= 1;
            fs::write(newest("log"), wal).unwrap();
            assert!(
                open().is_err_and(|error| error.to_string().contains("synced writes are lost"))
            );
        } else {
            let engine = open().unwrap();
            assert_eq!(read(&*engine, Cf::Local, KeyRange::ALL).unwrap().len(), 3);
            assert!(read(&*engine, Cf::Write, KeyRange::ALL).unwrap_err().is_corrupt());
        }
    }
}
