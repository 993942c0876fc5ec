//! A minimal example: writes two keys, reads one, and lists them all.
//!
//! Start a cluster with `make playground`, and then run this from another shell:
//!
//! ```text
//! cargo run -p tinykv-client --example hello
//! ```

#![expect(clippy::print_stdout, reason = "an example prints its results")]

use tinykv_client::Client;
use tinykv_client::KeyRange;

#[tokio::main]
async fn main() -> tinykv_client::Result<()> {
    let client = Client::connect("127.0.0.1:2379").await?;
    client
        .transact(async |txn| {
            txn.put("fruit/apple", "red")?;
            txn.put("fruit/banana", "yellow")
        })
        .await?;

    let txn = client.begin().await?;
    if let Some(color) = txn.get("fruit/apple").await? {
        println!("apples are {}", color.escape_ascii());
    }
    for (key, value) in txn.scan(KeyRange::prefix("fruit/")).limit(100).await? {
        println!("{} is {}", key.escape_ascii(), value.escape_ascii());
    }
    Ok(())
}
