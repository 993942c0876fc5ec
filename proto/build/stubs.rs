//! Generates the client and the server of each service.
//!
//! They contain one method for each method of the .proto file, and call the shared code in `src/rpc`. Their
//! interfaces are those of tonic's generator.

use std::fmt::Write as _;

use prost_build::{Method, Service, ServiceGenerator};

pub(crate) struct Stubs;

/// Returns the kind of an RPC, as `src/rpc` names it.
fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (true, false) => "client_streaming",
        (true, true) => "streaming",
        (false, true) => "server_streaming",
    }
}

impl ServiceGenerator for Stubs {
    fn generate(&mut self, service: Service, text: &mut String) {
        let written = client(&service, text).and_then(|()| server(&service, text));
        written.expect("writing to memory cannot fail");
    }
}

fn module(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push('_');
        }
        words.extend(letter.to_lowercase());
    }
    words
}

fn client(service: &Service, text: &mut String) -> std::fmt::Result {
    let name = &service.name;
    let package = &service.package;
    writeln!(text, "pub mod {}_client {{\n#![allow(unused_imports)]", module(name))?;
    text.push_str("use crate::rpc::client::{Call, Client, Messages};\nuse tonic::{IntoRequest, IntoStreamingRequest, Request, Streaming};\n");
    service.comments.append_with_indent(0, text);
    writeln!(
        text,
        "#[derive(Clone, Debug)]
        pub struct {name}Client(Client);
        impl {name}Client {{
            pub fn new<T>(channel: T) -> Self
            where
                T: tonic::codegen::Service<http::Request<tonic::body::Body>, Response = http::Response<tonic::body::Body>>,
                T: Clone + Send + Sync + 'static,
                T::Future: Send + 'static,
                T::Error: Into<tonic::codegen::StdError>,
            {{
                Self(Client::new(channel))
            }}
            #[must_use]
            pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
                Self(self.0.max_decoding_message_size(bytes))
            }}
            #[must_use]
            pub fn max_encoding_message_size(self, bytes: usize) -> Self {{
                Self(self.0.max_encoding_message_size(bytes))
            }}"
    )?;
    for method in &service.methods {
        let path = format!("/{package}.{}/{}", service.proto_name, method.proto_name);
        let input = &method.input_type;
        let output = &method.output_type;
        let streams = |is_stream, one: String, many: String| if is_stream { many } else { one };
        let takes = streams(
            method.client_streaming,
            format!("IntoRequest<super::{input}>"),
            format!("IntoStreamingRequest<Message = super::{input}>"),
        );
        let sent = streams(
            method.client_streaming,
            format!("super::{input}"),
            format!("Messages<super::{input}>"),
        );
        let output = streams(
            method.server_streaming,
            format!("super::{output}"),
            format!("Streaming<super::{output}>"),
        );
        let into = streams(
            method.client_streaming,
            "into_request()".to_owned(),
            "into_streaming_request().map(|messages| -> Messages<_> { Box::pin(messages) })"
                .to_owned(),
        );
        method.comments.append_with_indent(0, text);
        // The inner function has no type parameters, so it is compiled only in this crate.
        writeln!(
            text,
            "pub fn {name}(&mut self, request: impl {takes}) -> Call<'_, {output}> {{
                fn call(client: &mut Client, request: Request<{sent}>) -> Call<'_, {output}> {{
                    client.{kind}({path:?}, request)
                }}
                call(&mut self.0, request.{into})
            }}",
            name = method.name,
            kind = kind(method),
        )?;
    }
    text.push_str("}\n}\n");
    Ok(())
}

fn server(service: &Service, text: &mut String) -> std::fmt::Result {
    let name = &service.name;
    let package = &service.package;
    writeln!(text, "pub mod {}_server {{\n#![allow(unused_imports)]", module(name))?;
    text.push_str("use crate::rpc::server::{self, ResponseFuture, Limits};\nuse tonic::{Request, Response, Status, Streaming};\nuse std::sync::Arc;\n");
    service.comments.append_with_indent(0, text);
    writeln!(text, "#[tonic::async_trait]\npub trait {name}: Send + Sync + 'static {{")?;
    let mut arms = String::new();
    for method in &service.methods {
        let path = format!("/{package}.{}/{}", service.proto_name, method.proto_name);
        let function = &method.name;
        let input = &method.input_type;
        let output = &method.output_type;
        let mut returned = format!("super::{output}");
        if method.server_streaming {
            returned = format!("{}Stream", method.proto_name);
            writeln!(
                text,
                "type {returned}: tonic::codegen::tokio_stream::Stream<Item = Result<super::{output}, Status>> + Send + 'static;"
            )?;
            returned = format!("Self::{returned}");
        }
        let mut received = format!("super::{input}");
        if method.client_streaming {
            received = format!("Streaming<{received}>");
        }
        method.comments.append_with_indent(0, text);
        writeln!(
            text,
            "async fn {function}(&self, request: Request<{received}>) -> Result<Response<{returned}>, Status>;"
        )?;
        writeln!(
            arms,
            "{path:?} => server::{kind}(self.limits, request, move |request: Request<{received}>| Box::pin(async move {{ T::{function}(&service, request).await }})),",
            kind = kind(method),
        )?;
    }
    text.push_str("}\n");
    service.comments.append_with_indent(0, text);
    serving(service, &arms, text)
}

/// Writes the struct that serves an implementation of the trait. It chooses one of the `arms` by the path of
/// the RPC.
fn serving(service: &Service, arms: &str, text: &mut String) -> std::fmt::Result {
    let name = &service.name;
    let package = &service.package;
    writeln!(
        text,
        "#[derive(Debug)]
        pub struct {name}Server<T> {{
            service: Arc<T>,
            limits: Limits,
        }}
        impl<T> Clone for {name}Server<T> {{
            fn clone(&self) -> Self {{
                Self {{ service: Arc::clone(&self.service), limits: self.limits }}
            }}
        }}
        impl<T> {name}Server<T> {{
            pub fn new(service: T) -> Self {{
                Self::from_arc(Arc::new(service))
            }}
            pub fn from_arc(service: Arc<T>) -> Self {{
                Self {{ service, limits: Limits::default() }}
            }}
            #[must_use]
            pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {{
                self.limits.decoding = Some(bytes);
                self
            }}
            #[must_use]
            pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {{
                self.limits.encoding = Some(bytes);
                self
            }}
        }}
        /// The name of the service on the wire.
        pub const SERVICE_NAME: &str = \"{package}.{proto_name}\";
        impl<T> tonic::server::NamedService for {name}Server<T> {{
            const NAME: &'static str = SERVICE_NAME;
        }}
        impl<T: {name}> tonic::codegen::Service<http::Request<tonic::body::Body>> for {name}Server<T> {{
            type Response = http::Response<tonic::body::Body>;
            type Error = std::convert::Infallible;
            type Future = ResponseFuture;
            fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {{
                std::task::Poll::Ready(Ok(()))
            }}
            fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {{
                let service = Arc::clone(&self.service);
                match request.uri().path() {{
                    {arms}
                    _ => server::unimplemented(),
                }}
            }}
        }}
        }}",
        proto_name = service.proto_name,
    )
}
