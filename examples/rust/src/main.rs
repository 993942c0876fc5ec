//! Writes two keys in one transaction, and reads them in another.

use tikv_client::TransactionClient;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let scheduler = std::env::var("PD_ADDRS").unwrap_or("127.0.0.1:2379".to_owned());
    let client = TransactionClient::new(vec![scheduler]).await?;

    let mut txn = client.begin_optimistic().await?;
    txn.put("apple".to_owned(), "red").await?;
    txn.put("banana".to_owned(), "yellow").await?;
    txn.commit().await?;

    let mut txn = client.begin_optimistic().await?;
    for pair in txn.scan("a".to_owned().."c".to_owned(), 10).await? {
        println!("{}: {}", String::from_utf8(pair.0.into())?, String::from_utf8(pair.1)?);
    }
    txn.commit().await?;
    Ok(())
}
