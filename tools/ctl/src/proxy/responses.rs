//! Replaces the addresses in the scheduler's responses.
//!
//! Only the responses in [`rewriter`] are decoded. A test compares this table with all messages in `proto`.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use http::Response;
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt as _, Full, Limited};
use prost::Message;
use proto::etcdserverpb::MemberListResponse;
use proto::metapb::Store;
use proto::schedulerpb::{GetAllStoresResponse, GetMembersResponse, GetStoreResponse};
use proto::tinykvext::ListStoresResponse;
use tonic::body::Body;

use super::tunnels::Tunnels;

/// The limit of gRPC for a response, unless an application sets another one.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The length of the gRPC message prefix: the compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// Where applications reach the servers of the cluster.
pub(crate) struct Endpoints {
    /// All schedulers.
    pub(crate) scheduler: SocketAddr,
    /// The stores.
    pub(crate) tunnels: Tunnels,
}

impl Endpoints {
    fn urls(&self) -> Vec<String> {
        vec![format!("http://{}", self.scheduler)]
    }

    fn replace<'a>(&self, stores: impl IntoIterator<Item = &'a mut Store>) -> io::Result<()> {
        for store in stores.into_iter().filter(|store| !store.address.is_empty()) {
            store.address = self.tunnels.local(&store.address)?.to_string();
        }
        Ok(())
    }
}

/// Replaces the addresses in an encoded response.
pub(crate) type Rewriter = fn(&[u8], &Endpoints) -> io::Result<Vec<u8>>;

/// Returns the rewriter for the responses to a request. Returns `None` if they contain no addresses.
pub(crate) fn rewriter(path: &str) -> Option<Rewriter> {
    let rewriter: Rewriter = match path {
        "/schedulerpb.Scheduler/GetMembers" | "/pdpb.PD/GetMembers" => |response, endpoints| {
            change(response, |GetMembersResponse { members, leader, etcd_leader, .. }| {
                for member in members.iter_mut().chain(leader).chain(etcd_leader) {
                    member.client_urls = endpoints.urls();
                }
                Ok(())
            })
        },
        "/etcdserverpb.Cluster/MemberList" => |response, endpoints| {
            change(response, |MemberListResponse { members, .. }| {
                for member in members {
                    member.client_urls = endpoints.urls();
                }
                Ok(())
            })
        },
        "/schedulerpb.Scheduler/GetStore" | "/pdpb.PD/GetStore" => |response, endpoints| {
            change(response, |GetStoreResponse { store, .. }| endpoints.replace(store))
        },
        "/schedulerpb.Scheduler/GetAllStores" | "/pdpb.PD/GetAllStores" => |response, endpoints| {
            change(response, |GetAllStoresResponse { stores, .. }| endpoints.replace(stores))
        },
        "/tinykvext.SchedulerExt/ListStores" => |response, endpoints| {
            change(response, |ListStoresResponse { stores, .. }| {
                endpoints.replace(stores.iter_mut().filter_map(|status| status.store.as_mut()))
            })
        },
        _ => return None,
    };
    Some(rewriter)
}

fn change<M: Message + Default>(
    response: &[u8],
    change: impl FnOnce(&mut M) -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let mut response = M::decode(response)?;
    change(&mut response)?;
    Ok(response.encode_to_vec())
}

/// Returns a message with its prefix.
pub(crate) fn framed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).expect("no message is this long").to_be_bytes();
    Bytes::from([&[0], &length[..], message].concat())
}

/// Replaces the addresses in a response. An error passes through unchanged.
pub(crate) async fn rewrite(
    response: Response<Body>,
    rewriter: Rewriter,
    endpoints: &Endpoints,
) -> io::Result<Response<Body>> {
    if response.headers().contains_key("grpc-status") {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(io::Error::other)?;
    let trailers = body.trailers().cloned().map(Ok::<_, Infallible>);
    let mut bytes = body.to_bytes();
    if let Some(message) = bytes.get(PREFIX_BYTES..) {
        bytes = framed(&rewriter(message, endpoints)?);
    }
    head.headers.remove(CONTENT_LENGTH);
    let body = Full::new(bytes).with_trailers(ready(trailers));
    Ok(Response::from_parts(head, Body::new(body)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::{IpAddr, Ipv4Addr};

    use prost_types::{FieldDescriptorProto, FileDescriptorSet};
    use security::Security;
    use slog::{Discard, Logger, o};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// The messages that directly contain an address.
    const ADDRESSES: [&str; 3] = [".metapb.Store", ".schedulerpb.Member", ".etcdserverpb.Member"];

    /// Our schedulers reject these requests.
    const REJECTED: [&str; 4] = ["MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote"];

    #[test]
    fn every_response_with_an_address_has_a_rewriter() {
        let described = FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET).unwrap();
        let mut parts = BTreeMap::new();
        for file in &described.file {
            for message in &file.message_type {
                let name = format!(".{}.{}", file.package(), message.name());
                let types = message.field.iter().map(FieldDescriptorProto::type_name);
                parts.insert(name, types.filter(|name| !name.is_empty()).collect::<Vec<_>>());
            }
        }
        let has_address = |response: &str| {
            let mut names = vec![response];
            let mut next = 0;
            while let Some(name) = names.get(next) {
                let inner = parts.get(*name).into_iter().flatten();
                let new: Vec<_> = inner.filter(|name| !names.contains(name)).copied().collect();
                names.extend(new);
                next += 1;
            }
            names.iter().any(|name| ADDRESSES.contains(name))
        };
        let mut found = 0;
        for file in &described.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let needed =
                        has_address(method.output_type()) && !REJECTED.contains(&method.name());
                    assert_eq!(rewriter(&path).is_some(), needed, "{path}");
                    found += usize::from(needed);
                }
            }
        }
        assert_eq!(found, 8);
    }

    fn endpoints() -> Endpoints {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let log = Logger::root(Discard, o!());
        let tunnels = Tunnels::new(ip, Security::default().connector(), log);
        Endpoints { scheduler: SocketAddr::new(ip, 2379), tunnels }
    }

    /// Sends a response through the rewriter of a request.
    async fn rewritten<M: Message + Default>(path: &str, message: &M, endpoints: &Endpoints) -> M {
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
        let body = Full::new(framed(&message.encode_to_vec())).with_trailers(ready(Some(Ok::<
            _,
            Infallible,
        >(
            trailers.clone(),
        ))));
        let response = Response::new(Body::new(body));
        let response = rewrite(response, rewriter(path).unwrap(), endpoints).await.unwrap();
        let body = response.into_body().collect().await.unwrap();
        assert_eq!(body.trailers(), Some(&trailers));
        M::decode(&body.to_bytes()[PREFIX_BYTES..]).unwrap()
    }

    #[tokio::test]
    async fn store_is_reachable_at_the_rewritten_address() {
        let store = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = store.local_addr().unwrap().to_string();
        let endpoints = endpoints();
        let response = GetStoreResponse {
            store: Some(Store { id: 4, address: address.clone(), ..Store::default() }),
            ..GetStoreResponse::default()
        };
        let path = "/schedulerpb.Scheduler/GetStore";
        let local = rewritten(path, &response, &endpoints).await.store.unwrap();
        assert_eq!(rewritten(path, &response, &endpoints).await.store.as_ref(), Some(&local));
        assert!(local.id == 4 && local.address != address, "{local:?}");

        let mut client = TcpStream::connect(&local.address).await.unwrap();
        // As long as the preface of HTTP/2, without which a connection is closed.
        client.write_all(&[7; 24]).await.unwrap();
        let (mut accepted, _) = store.accept().await.unwrap();
        let mut received = [0; 24];
        accepted.read_exact(&mut received).await.unwrap();
        assert_eq!(received, [7; 24]);
        accepted.write_all(b"response").await.unwrap();
        drop(accepted);
        let mut response = Vec::new();
        client.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"response");
    }

    #[tokio::test]
    async fn all_schedulers_are_at_the_address_of_the_proxy() {
        let member = |url: &str| proto::schedulerpb::Member {
            client_urls: vec![url.to_owned()],
            ..proto::schedulerpb::Member::default()
        };
        let response = GetMembersResponse {
            members: vec![member("https://a:1"), member("https://b:2")],
            leader: Some(member("https://b:2")),
            ..GetMembersResponse::default()
        };
        let response =
            rewritten("/schedulerpb.Scheduler/GetMembers", &response, &endpoints()).await;
        assert_eq!(response.members, vec![member("http://127.0.0.1:2379"); 2]);
        assert_eq!(response.leader, Some(member("http://127.0.0.1:2379")));
        assert_eq!(response.etcd_leader, None);
    }
}
