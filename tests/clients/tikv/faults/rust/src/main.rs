//! A writer with the crate `tikv-client`. `../../main.py` describes its input and output.

use tikv_client::{CheckLevel, RawClient, Result, TransactionClient, TransactionOptions};

fn next_keys() -> Vec<String> {
    println!("ready");
    let Some(Ok(line)) = std::io::stdin().lines().next() else { std::process::exit(0) };
    line.split(' ').map(str::to_owned).collect()
}

async fn commit(client: &TransactionClient, mode: &str) -> Result<()> {
    let options = match mode {
        "pessimistic" => TransactionOptions::new_pessimistic(),
        "async" => TransactionOptions::new_optimistic().use_async_commit(),
        _ => TransactionOptions::new_optimistic(),
    };
    let mut txn = client.begin_with_options(options.drop_check(CheckLevel::None)).await?;
    for key in next_keys() {
        txn.put(key.clone(), key).await?;
    }
    txn.commit().await.map(drop)
}

#[tokio::main]
async fn main() -> Result<()> {
    let mode = std::env::args().nth(1).expect("the argument is a mode");
    let scheduler = std::env::var("PD_ADDRS").expect("with-cluster sets it");
    let raw = RawClient::new(vec![&scheduler]).await?;
    let client = TransactionClient::new(vec![&scheduler]).await?;
    loop {
        let result = if mode == "raw" {
            raw.batch_put(next_keys().into_iter().map(|key| (key.clone(), key))).await
        } else {
            commit(&client, &mode).await
        };
        println!("{}", if result.is_ok() { "ok" } else { "failed" });
    }
}
