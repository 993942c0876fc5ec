//! The recipes of docs/use/recipes.md, with concurrent callers on a real cluster.

use futures_util::future::try_join_all;
use test_support::cluster::{Cluster, Settings};
use tinykv_client::{Atomic, Bytes, Client, Entry, Result};

async fn next_order_number(client: &Client) -> Result<i64> {
    client.add("orders/last", 1).await
}

/// Returns false if the name or the address is taken.
async fn sign_up(client: &Client, name: &str, address: &str) -> Result<bool> {
    let user = format!("user/{name}");
    let index = format!("user-by-address/{address}");
    let both_are_free = Atomic::new().if_missing(&user).if_missing(&index);
    let executed = client.atomic(both_are_free.put(user, address).put(index, name)).await?;
    Ok(executed.failed.is_none())
}

/// Returns the condition that a counter is unchanged, and the key of the job with its number.
fn position(counter: &str, found: Option<Entry>) -> (Atomic, String) {
    let (number, version) = found.map_or(("0".into(), 0.into()), |it| (it.value, it.version));
    (Atomic::new().if_version(counter, version), format!("queue/job/{}", number.escape_ascii()))
}

async fn push(client: &Client, job: &str) -> Result<()> {
    let mut tail = client.get("queue/tail").await?;
    loop {
        let (unchanged, key) = position("queue/tail", tail);
        let executed = client.atomic(unchanged.put(key, job).add("queue/tail", 1)).await?;
        let Some((_, found)) = executed.failed else { return Ok(()) };
        tail = found;
    }
}

/// Moves the oldest job to the key of a worker, which deletes that key when it is done.
async fn take(client: &Client, worker: &str) -> Result<Option<Bytes>> {
    let own = format!("queue/worker/{worker}");
    if let Some(unfinished) = client.get(&own).await? {
        return Ok(Some(unfinished.value));
    }
    loop {
        let (unchanged, key) = position("queue/head", client.get("queue/head").await?);
        let Some(job) = client.get(&key).await? else {
            if client.atomic(unchanged).await?.failed.is_none() {
                return Ok(None);
            }
            continue;
        };
        let moved = unchanged.delete(key).put(&own, &job.value).add("queue/head", 1);
        if client.atomic(moved).await?.failed.is_none() {
            return Ok(Some(job.value));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_recipes_work_with_concurrent_callers() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = &Client::connect(cluster.address()).await.unwrap();
    let names: Vec<String> = (10..26).map(|number| number.to_string()).collect();

    let mut numbers = try_join_all(names.iter().map(|_| next_order_number(client))).await.unwrap();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=16).collect::<Vec<_>>());

    let signed_up = try_join_all(names.iter().map(|name| sign_up(client, name, "same"))).await;
    assert_eq!(signed_up.unwrap().into_iter().filter(|is_new| *is_new).count(), 1);

    try_join_all(names.iter().map(|name| push(client, name))).await.unwrap();
    let work = async |worker: &str| {
        let mut jobs = Vec::new();
        while let Some(job) = take(client, worker).await? {
            assert_eq!(take(client, worker).await?.as_ref(), Some(&job), "it survives a crash");
            client.delete(format!("queue/worker/{worker}")).await?;
            jobs.push(job);
        }
        Result::<_>::Ok(jobs)
    };
    let mut jobs = try_join_all(["a", "b", "c"].map(work)).await.unwrap().concat();
    jobs.sort();
    assert_eq!(jobs, names);
}

#[test]
fn the_page_shows_this_code() {
    let page = include_str!("../../docs/use/recipes.md");
    let blocks: Vec<_> =
        page.split("```rust\n").skip(1).filter_map(|it| it.split("```").next()).collect();
    assert_eq!(blocks.len(), 3);
    for block in blocks {
        assert!(include_str!("recipes.rs").contains(block), "{block}");
    }
}
