//! The proxy with schedulers that change their leader.

use rpc::Cluster as _;
use server_common::limiter::Limiter;
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use proto::schedulerpb::{GetMembersResponse, Member, ResponseHeader};
use slog::{Discard, o};
use tinykv_client::Client;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::responses::framed;
use super::*;

/// Returns the response of a scheduler at `address`, which is its name. A follower rejects requests in the trailers, as
/// it does with streams.
fn respond(path: &str, address: &str, leader: &str) -> Response<Body> {
    let (message, status) = if path.ends_with("/GetMembers") {
        let leader = Member { client_urls: vec![leader.to_owned()], ..Member::default() };
        let header = Some(ResponseHeader { cluster_id: 1, error: None });
        let members =
            GetMembersResponse { header, leader: Some(leader), ..GetMembersResponse::default() };
        (framed(&members.encode_to_vec()), "0")
    } else if address == leader {
        (Bytes::from(address.to_owned()), "0")
    } else {
        (Bytes::new(), "14")
    };
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static(status));
    let trailers = std::future::ready(Some(Ok::<_, Infallible>(trailers)));
    let mut response = Response::new(Body::new(Full::new(message).with_trailers(trailers)));
    response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}

#[tokio::test]
async fn requests_follow_the_scheduler_leader() {
    let log = Logger::root(Discard, o!());
    let (leader, watching) = watch::channel(String::new());
    let mut addresses = Vec::new();
    let mut servers = JoinSet::new();
    for _ in 0..2 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        addresses.push(address.clone());
        let watching = watching.clone();
        let serve = tower::service_fn(move |call: Request<Body>| {
            let response = respond(call.uri().path(), &address, &watching.borrow());
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let incoming = Incoming::new(
            listener,
            Security::default().acceptor(log.clone()),
            &Limiter::of_connections(usize::MAX),
        );
        servers.spawn(Server::builder().serve_with_incoming(serve, incoming));
    }
    leader.send_replace(addresses[0].clone());
    let client = Client::connect(&addresses[0]).await.unwrap();
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let tunnels = Tunnels::new(ip, Security::default().connector(), log);
    let endpoints = Endpoints { scheduler: (ip, 2379).into(), tunnels };
    let ask = async || {
        let call = Request::post("/schedulerpb.Scheduler/Tso").body(Body::empty()).unwrap();
        let response = forward(call, client.scheduler(), &endpoints).await;
        response.into_body().collect().await.unwrap().to_bytes()
    };
    assert_eq!(ask().await, addresses[0]);
    leader.send_replace(addresses[1].clone());
    assert_eq!(ask().await, "", "the old leader rejects the request");
    // The search begins a moment after the rejection.
    while ask().await != addresses[1] {
        tokio::task::yield_now().await;
    }
}
