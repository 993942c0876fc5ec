//! The JSON form of etcd's API. It is derived from the descriptors of the messages, and calls the gRPC services in this process.

use std::convert::Infallible;
use std::io::Write as _;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use bytes::{Bytes, BytesMut};
use etcd_layer::{Error, REQUEST_BYTES_MAX};
use futures_util::stream::{self, StreamExt as _};
use http_body_util::BodyExt as _;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost::{DecodeError, decode_length_delimiter};
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor,
    SerializeOptions,
};
use serde_json::value::RawValue;
use serde_json::{Deserializer, json};
use server_common::limiter::{PREFIX_BYTES, Permit, encode_message};
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::applications::Applications;
use super::rpcs::{AUTHENTICATE, KEEP_ALIVE, SERVED, rejection};
use super::status::{of_error, too_much};
use crate::data::caller::Caller;
use crate::data::request::ActiveRequest;
use crate::memory::{Buffer, SMALL_BYTES};

/// Maximum size of a body. Base64 makes keys and values a third larger.
const BODY_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;

/// Maximum size of a body that is exempt from the quota of its application.
const EXEMPT_BYTES_MAX: usize = 8 << 10;

/// Maximum number of values in a body. The largest Txn fits.
const VALUES_MAX: usize = 64 << 10;

/// The memory of a value while its body is parsed.
const VALUE_BYTES: usize = 512;

/// A response is in memory as received and as decoded.
const COPIES: usize = 2;

/// The memory of each message in a decoded response, such as a pair, without its keys and values.
const MESSAGE_BYTES: usize = 1 << 10;

/// Maximum number of messages in the body of a streaming RPC.
const MESSAGES_MAX: usize = 128;

/// What the handler of one RPC needs.
#[derive(Clone)]
struct Rpc {
    path: &'static str,
    method: MethodDescriptor,
    services: Routes,
    applications: Applications,
}

pub(super) fn routes(services: &Routes, applications: &Applications) -> Router {
    let pool = DescriptorPool::decode(proto::FILE_DESCRIPTOR_SET).expect("our build wrote it");
    let mut router = Router::new();
    for (path, json_paths) in SERVED {
        let (service, name) = path[1..].split_once('/').expect("a path has two parts");
        let service = pool.get_service_by_name(service).expect("the table has only our services");
        let method = service.methods().find(|it| it.name() == name).expect("and only their RPCs");
        let rpc =
            Rpc { path, method, services: services.clone(), applications: applications.clone() };
        for json_path in json_paths {
            router =
                router.route(&format!("/v3/{json_path}"), post(handle).with_state(rpc.clone()));
        }
    }
    router.fallback(async |request: Request| {
        failure(&Status::unimplemented(rejection(request.uri().path())))
    })
}

/// Serves the paths of older versions of etcd, too. This comes before the guard, which so sees only the current paths.
pub(super) fn with_old_paths(routes: Router) -> Router {
    let rewrite = |mut request: Request| {
        let rest = request.uri().path().strip_prefix("/v3beta/");
        if let Some(Ok(uri)) = rest.map(|rest| format!("/v3/{rest}").parse()) {
            *request.uri_mut() = uri;
        }
        request
    };
    Router::new().fallback_service(routes.with_state(()).map_request(rewrite))
}

async fn handle(State(rpc): State<Rpc>, mut head: Parts, body: Body) -> Response {
    let mut caller = rpc.applications.identify(rpc.path, &mut head.extensions);
    let mut bytes_max = BODY_BYTES_MAX;
    if [KEEP_ALIVE, AUTHENTICATE].contains(&rpc.path) {
        bytes_max = EXEMPT_BYTES_MAX;
        head.extensions.insert(caller.exempt());
    }
    let received = async { ActiveRequest::receive(caller.admit_request()?, body, bytes_max).await };
    let requests = match received.await {
        Ok((request, body)) => rpc.parse(&request, &body),
        Err(problem) => return problem.into_response(),
    };
    let body = async { rpc.respond(requests?, head, caller).await };
    match body.await {
        Ok(body) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
        Err(status) => failure(&status),
    }
}

impl Rpc {
    /// Returns the messages of a body. An empty one stands for an empty message.
    fn parse(&self, request: &ActiveRequest, body: &[u8]) -> Result<Vec<u8>, Status> {
        let invalid = |error: serde_json::Error| Status::invalid_argument(error.to_string());
        let values = body.iter().filter(|byte| matches!(byte, b'{' | b',')).count();
        if values > VALUES_MAX {
            return Err(of_error(Error::TooManyOperations));
        }
        request.charge(values * VALUE_BYTES).map_err(|_| too_much())?;
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
        let max = if self.method.is_client_streaming() { MESSAGES_MAX } else { 1 };
        let mut messages = Vec::new();
        for (count, text) in Deserializer::from_slice(body).into_iter::<&RawValue>().enumerate() {
            if count == max {
                return Err(Status::invalid_argument(format!("a body has at most {max} messages")));
            }
            let mut parser = Deserializer::from_str(text.map_err(invalid)?.get());
            let message = DynamicMessage::deserialize_with_options(
                self.method.input(),
                &mut parser,
                &options,
            );
            encode_message(&message.map_err(invalid)?, &mut messages);
        }
        Ok(messages)
    }

    async fn respond(self, requests: Vec<u8>, head: Parts, caller: Caller) -> Result<Body, Status> {
        let mut request = Request::from_parts(head, Body::from(requests));
        *request.uri_mut() = Uri::from_static(self.path);
        let Ok(response) = self.services.clone().oneshot(request).await;
        check_status(response.headers())?;
        let mut responses = Responses {
            body: response.into_body(),
            kind: self.method.output(),
            received: BytesMut::new(),
            caller,
        };
        if self.method.is_server_streaming() {
            let lines = stream::unfold(Some(responses), Responses::next_line);
            return Ok(Body::from_stream(lines.map(Ok::<_, Infallible>)));
        }
        let response = responses.message().await?;
        let (response, _memory) =
            response.ok_or_else(|| Status::internal("the RPC has no response"))?;
        Ok(responses.encode(b"", &response, b"")?.into())
    }
}

fn failure(status: &Status) -> Response {
    (http_status(status.code()), axum::Json(describe(status))).into_response()
}

/// Has the fields of both the older and the newer versions of etcd.
fn describe(status: &Status) -> serde_json::Value {
    let code = i32::from(status.code());
    let message = status.message();
    let http_code = http_status(status.code()).as_u16();
    json!({ "code": code, "message": message, "error": message, "grpc_code": code, "http_code": http_code })
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
            StatusCode::BAD_REQUEST
        }
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Aborted | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Ok | Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

/// The messages in the body of a gRPC response. The decoder of `tonic` would keep a buffer as large as the largest one.
struct Responses {
    body: tonic::body::Body,
    kind: MessageDescriptor,
    received: BytesMut,
    caller: Caller,
}

impl Responses {
    /// Returns the next line of a stream, and the state unless that line is the last.
    async fn next_line(state: Option<Self>) -> Option<(Bytes, Option<Self>)> {
        let mut responses = state?;
        let line = responses.message().await.transpose()?.and_then(|(response, _memory)| {
            // Patroni ignores that its watcher is canceled, and would never see a new leader.
            let canceled = response.get_field_by_name("canceled").and_then(|it| it.as_bool());
            Ok((responses.encode(b"{\"result\":", &response, b"}\n")?, canceled == Some(true)))
        });
        Some(match line {
            Ok((line, is_last)) => (line, (!is_last).then_some(responses)),
            Err(status) => (format!("{}\n", json!({ "error": describe(&status) })).into(), None),
        })
    }

    fn encode(
        &self,
        before: &[u8],
        message: &DynamicMessage,
        after: &[u8],
    ) -> Result<Bytes, Status> {
        let permit = self.caller.memory_permit();
        let mut text = Buffer::new(&permit);
        let options = SerializeOptions::new().use_proto_field_name(true);
        let mut write = || {
            text.write_all(before)?;
            message
                .serialize_with_options(&mut serde_json::Serializer::new(&mut text), &options)?;
            text.write_all(after)
        };
        write().map_err(|_| no_memory())?;
        let text = text.into_bytes();
        Ok(permit.attach_to(text))
    }

    /// Returns the next message, with the permit that is charged for it.
    async fn message(&mut self) -> Result<Option<(DynamicMessage, Permit)>, Status> {
        let memory = self.caller.memory_permit();
        loop {
            if let Some(([_, length @ ..], rest)) =
                self.received.split_first_chunk::<PREFIX_BYTES>()
                && let Some((message, rest)) =
                    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
            {
                let message = decode(&self.kind, message, &memory)?;
                self.received = rest.into();
                return Ok(Some((message, memory)));
            }
            let Some(frame) = self.body.frame().await.transpose()? else { return Ok(None) };
            frame.trailers_ref().map_or(Ok(()), check_status)?;
            let chunk = frame.into_data().unwrap_or_default();
            let is_small = self.received.len() + chunk.len() <= SMALL_BYTES;
            if !is_small && !memory.acquire_bytes(COPIES * chunk.len()) {
                return Err(no_memory());
            }
            self.received.extend_from_slice(&chunk);
        }
    }
}

/// Decodes a response. A list of short keys takes thirty times its encoded size, so this is charged beforehand.
fn decode(
    kind: &MessageDescriptor,
    bytes: &[u8],
    memory: &Permit,
) -> Result<DynamicMessage, Status> {
    let malformed = |error: DecodeError| Status::internal(error.to_string());
    if bytes.len() > SMALL_BYTES {
        let messages = count_messages(kind, bytes).map_err(malformed)?;
        if !memory.acquire_bytes(messages * MESSAGE_BYTES) {
            return Err(no_memory());
        }
    }
    DynamicMessage::decode(kind.clone(), bytes).map_err(malformed)
}

/// Returns the number of messages in an encoded message of this process, with the message itself.
fn count_messages(kind: &MessageDescriptor, mut bytes: &[u8]) -> Result<usize, DecodeError> {
    let mut count = 1;
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes)?;
        let Some(Kind::Message(nested_kind)) = kind.get_field(number).map(|it| it.kind()) else {
            skip_field(wire_type, number, &mut bytes, DecodeContext::default())?;
            continue;
        };
        let length = decode_length_delimiter(&mut bytes)?;
        let (nested, rest) = bytes.split_at(length);
        count += count_messages(&nested_kind, nested)?;
        bytes = rest;
    }
    Ok(count)
}

/// The request has been executed, so this is no rejection.
fn no_memory() -> Status {
    Status::unavailable(
        "tinykv: the response exceeds the free memory; use a limit or gRPC, or raise limits.bytes",
    )
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}
