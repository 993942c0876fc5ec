//! `tinyscheduler-server`.

mod failover;
mod load;
mod loss;
mod process;
mod supervised;

use tonic::transport::{Channel, Endpoint};

async fn channel(url: &str) -> Channel {
    Endpoint::try_from(url.to_owned()).unwrap().connect().await.expect("it serves")
}
