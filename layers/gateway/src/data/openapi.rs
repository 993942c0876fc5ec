//! The `OpenAPI` document of the data API: <https://spec.openapis.org/oas/v3.1.0>
//!
//! It is generated from the table of routes, in which each handler has its [`Doc`], and of the types that the handlers
//! read and write as JSON.

use axum::http::Method;
use utoipa::PartialSchema as _;
use utoipa::openapi::link::LinkBuilder;
use utoipa::openapi::path::{
    HttpMethod, Operation, OperationBuilder, Parameter, ParameterBuilder, ParameterIn,
};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{ComponentsBuilder, KnownFormat, SchemaFormat, SchemaType};
use utoipa::openapi::{
    Content, HeaderBuilder, Info, ObjectBuilder, OpenApiBuilder, Paths, Ref, RefOr, Required,
    ResponseBuilder, Schema, Type,
};

use super::keys::{OCTETS, VALUE_BYTES_MAX};
use super::list::Page;
use super::options::Accepted;
use super::session::{Begun, Committed};
use super::txn::{Done, Entry, Text};
use super::{JSON, table};
use crate::problem::Body as Problem;

const ABOUT: &str = "Reads and writes the keys of a TinyKV cluster. A cluster holds transactional keys (/v1/keys) \
                     and raw keys (/v1/raw). Each parameter and member with a key or a value has a second form, whose name \
                     ends with _base64 and which contains URL-safe base64.";

/// The documentation of a route.
pub(super) struct Doc {
    pub(super) method: Method,
    id: &'static str,
    summary: &'static str,
    takes: &'static [Input],
    body: Option<Payload>,
    /// The status of a success, what it means, and what the response may contain.
    responses: (u16, &'static str, &'static [Payload]),
}

/// Parameters that a handler reads, besides those in the path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    /// A key in the query.
    Key,
    /// A part of a list.
    Range,
    /// The range and the first timestamp of a watch.
    Watched,
    /// A timestamp for reads.
    At,
    /// Whether the keys of a range are only counted.
    Count,
    /// Whether a transaction is serializable.
    Isolation,
    /// The time to live of a raw key.
    Ttl,
    /// A condition on the value that is overwritten.
    Condition,
    /// The entity tags of the values that the client has cached.
    Known,
}

/// The content of a request or a response.
#[derive(Clone, Copy)]
enum Payload {
    Value,
    /// JSON with the named schema.
    Json(&'static str),
    Events,
    Description,
}

impl Doc {
    fn new(
        method: Method,
        id: &'static str,
        summary: &'static str,
        responses: (u16, &'static str, &'static [Payload]),
    ) -> Self {
        Doc { method, id, summary, takes: &[], body: None, responses }
    }

    /// Returns the options that the description names.
    pub(super) fn accepted(&self) -> Accepted {
        let names = |place: ParameterIn| {
            let all = self.takes.iter().flat_map(|input| input.parameters());
            all.filter(|it| it.parameter_in == place).map(|it| it.name).collect()
        };
        Accepted {
            parameters: names(ParameterIn::Query),
            headers: names(ParameterIn::Header),
            has_body: self.body.is_some(),
        }
    }

    pub(super) fn list(id: &'static str, summary: &'static str, takes: &'static [Input]) -> Self {
        let meaning = "A page of keys; or the value, if there is the parameter `key`.";
        let listed = (200, meaning, &[Payload::Json("Page"), Payload::Value][..]);
        Doc { takes, ..Doc::new(Method::GET, id, summary, listed) }
    }

    pub(super) fn get(id: &'static str, summary: &'static str, takes: &'static [Input]) -> Self {
        Doc { takes, ..Doc::new(Method::GET, id, summary, (200, "The value.", &[Payload::Value])) }
    }

    pub(super) fn put(id: &'static str, summary: &'static str, takes: &'static [Input]) -> Self {
        let done = (204, "The value is written, or a part of the transaction.", &[][..]);
        Doc { takes, body: Some(Payload::Value), ..Doc::new(Method::PUT, id, summary, done) }
    }

    pub(super) fn delete(id: &'static str, summary: &'static str, takes: &'static [Input]) -> Self {
        let done =
            (204, "The key is deleted, or the deletion is a part of the transaction.", &[][..]);
        Doc { takes, ..Doc::new(Method::DELETE, id, summary, done) }
    }

    pub(super) fn watch() -> Self {
        let summary = "Follow the changes of transactional keys, in the order of their commits";
        let events = (200, "An endless stream of server-sent events.", &[Payload::Events][..]);
        Doc { takes: &[Input::Watched], ..Doc::new(Method::GET, "watch", summary, events) }
    }

    pub(super) fn run_transaction() -> Self {
        let summary = "Check conditions, and write several keys atomically if all of them hold";
        let done = (200, "Whether the conditions held.", &[Payload::Json("Done")][..]);
        Doc {
            body: Some(Payload::Json("Transaction")),
            ..Doc::new(Method::POST, "runTransaction", summary, done)
        }
    }

    pub(super) fn begin() -> Self {
        let begun = (201, "The transaction has begun.", &[Payload::Json("Begun")][..]);
        let summary = "Begin a transaction over several requests";
        Doc {
            takes: &[Input::Isolation],
            ..Doc::new(Method::POST, "beginTransaction", summary, begun)
        }
    }

    pub(super) fn commit() -> Self {
        let done = (200, "Everything is written.", &[Payload::Json("Committed")][..]);
        Doc::new(
            Method::POST,
            "commitTransaction",
            "Write everything or nothing. Safe to retry",
            done,
        )
    }

    pub(super) fn roll_back() -> Self {
        let summary = "End a transaction without writing anything";
        Doc::new(Method::POST, "rollBackTransaction", summary, (204, "Nothing is written.", &[]))
    }

    pub(super) fn describe() -> Self {
        let described = (200, "This description.", &[Payload::Description][..]);
        Doc::new(Method::GET, "describe", "Return this description", described)
    }
}

/// Returns the description as JSON.
pub(super) fn describe() -> String {
    let mut paths = Paths::new();
    for (path, _, doc) in table() {
        let method = match doc.method {
            Method::GET => HttpMethod::Get,
            Method::PUT => HttpMethod::Put,
            Method::POST => HttpMethod::Post,
            Method::DELETE => HttpMethod::Delete,
            ref other => unreachable!("no route has the method {other}"),
        };
        paths.add_path_operation(path.replace("{*", "{"), vec![method], operation(path, &doc));
    }
    let components = ComponentsBuilder::new()
        .schema("Entry", Entry::schema())
        .schema("Transaction", Text::schema())
        .schema("Done", Done::schema())
        .schema("Page", Page::schema())
        .schema("Begun", Begun::schema())
        .schema("Committed", Committed::schema())
        .schema("Problem", Problem::schema());
    let mut info = Info::new("TinyKV gateway", "1");
    info.description = Some(ABOUT.to_owned());
    let described =
        OpenApiBuilder::new().info(info).paths(paths).components(Some(components.build()));
    described.build().to_json().expect("all map keys are strings")
}

fn operation(path: &str, doc: &Doc) -> Operation {
    let Doc { id, summary, takes, body, responses: (status, meaning, contents), .. } = *doc;
    let of_path = [
        ("{id}", "id", "The id of a transaction.", text().pattern(Some("^[0-9a-f]{1,64}$"))),
        (
            "{*key}",
            "key",
            "The key. It may contain slashes, and any byte as a percent sign and two \
            digits. Use the parameter `key` for keys with empty parts or the parts `.` and `..`, which \
            clients change.",
            text(),
        ),
    ];
    let of_path = of_path.into_iter().filter(|(part, ..)| path.contains(part));
    let of_path =
        of_path.map(|(_, name, about, schema)| parameter(ParameterIn::Path, name, about, schema));
    let parameters = of_path.chain(takes.iter().flat_map(|takes| takes.parameters()));
    let mut operation = OperationBuilder::new()
        .operation_id(Some(id))
        .summary(Some(summary))
        .parameters(Some(parameters));
    if let Some(holds) = body {
        let (kind, content) = holds.content();
        let body = RequestBodyBuilder::new().required(Some(Required::True)).content(kind, content);
        operation = operation.request_body(Some(body.build()));
    }
    let mut success = ResponseBuilder::new().description(meaning);
    for (kind, content) in contents.iter().map(|holds| holds.content()) {
        success = success.content(kind, content);
    }
    if let [Payload::Json("Begun")] = contents {
        for (_, _, next) in table().into_iter().filter(|(path, ..)| path.contains("{id}")) {
            let link = LinkBuilder::new().operation_id(next.id);
            success = success.link(next.id, link.parameter("id", "$response.body#/id").build());
        }
    }
    if takes.contains(&Input::Known) {
        let header = |about: &str| {
            HeaderBuilder::new().schema(Some(text())).description(Some(about)).build()
        };
        success = success
            .header(
                "ETag",
                header("For If-Match and If-None-Match: the version, or the hash of a raw value."),
            )
            .header("TinyKV-TTL", header("The seconds until a raw key expires, if it does."));
        let same = "The ETag of the value matches If-None-Match.";
        operation = operation.response("304", ResponseBuilder::new().description(same));
    }
    let problem = Content::new(Some(Ref::from_schema_name("Problem")));
    let problem = ResponseBuilder::new()
        .description("An error.")
        .content("application/problem+json", problem);
    operation.response(status.to_string(), success).response("default", problem).build()
}

fn text() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(SchemaType::new(Type::String))
}

fn parameter(
    place: ParameterIn,
    name: &str,
    about: &str,
    schema: impl Into<RefOr<Schema>>,
) -> Parameter {
    let required = if place == ParameterIn::Path { Required::True } else { Required::False };
    let parameter = ParameterBuilder::new().name(name).parameter_in(place).required(required);
    parameter.description(Some(about)).schema(Some(schema)).build()
}

impl Input {
    fn parameters(self) -> Vec<Parameter> {
        let query = |name, about| parameter(ParameterIn::Query, name, about, text());
        let header = |name, about| parameter(ParameterIn::Header, name, about, text());
        let boolean = || ObjectBuilder::new().schema_type(SchemaType::new(Type::Boolean));
        let flag = |name, about| parameter(ParameterIn::Query, name, about, boolean());
        let prefix = || query("prefix", "Only keys with this prefix; or prefix_base64.");
        let start = || query("start", "The first key; or start_base64.");
        let end = || query("end", "The end key, exclusive; or end_base64.");
        match self {
            Input::Watched => vec![
                prefix(),
                start(),
                end(),
                query(
                    "since",
                    "The changes after this timestamp, such as `at` of a list. The default is now.",
                ),
                flag("previous", "Events also have the values that their changes have replaced."),
                header("Last-Event-ID", "The id of the last event. It replaces `since`."),
            ],
            Input::Key => {
                vec![query("key", "The key."), query("key_base64", "The key as URL-safe base64.")]
            }
            Input::Range => {
                let limit = ObjectBuilder::new().schema_type(SchemaType::new(Type::Integer));
                let limit = limit.minimum(Some(1)).maximum(Some(1000)).default(Some(100.into()));
                let about = "Maximum number of keys in a page. Large values make a page shorter.";
                let keys = Vec::<String>::schema();
                let named = "Exactly these keys, at most 1000; or keys_base64. Can be combined only with `at`.";
                vec![
                    prefix(),
                    start(),
                    end(),
                    parameter(ParameterIn::Query, "limit", about, limit),
                    flag("reverse", "The last key comes first."),
                    flag("keys_only", "The values are left out."),
                    parameter(ParameterIn::Query, "keys", named, keys),
                    query(
                        "cursor",
                        "`next` of the previous page. Can be combined only with `limit` and `keys_only`.",
                    ),
                ]
            }
            Input::At => {
                let about =
                    "Read the state at this timestamp, which an earlier response contained.";
                vec![query("at", about)]
            }
            Input::Count => vec![flag("count", "Returns only the number of keys in the range.")],
            Input::Isolation => {
                vec![flag(
                    "serializable",
                    "The commit fails if a key or a range that was read has changed.",
                )]
            }
            Input::Ttl => {
                let seconds = ObjectBuilder::new().schema_type(SchemaType::new(Type::Integer));
                let about = "The key expires after this many seconds. Zero means never.";
                vec![parameter(ParameterIn::Query, "ttl", about, seconds.minimum(Some(0)))]
            }
            Input::Condition => vec![
                header(
                    "If-Match",
                    "Write only if the value has one of these tags; `*` means any value.",
                ),
                header("If-None-Match", "Only `*`: write only if the key does not exist."),
            ],
            Input::Known => {
                vec![header("If-None-Match", "The tags of values that the client has already.")]
            }
        }
    }
}

impl Payload {
    fn content(self) -> (&'static str, Content) {
        match self {
            Payload::Value => {
                let binary = SchemaFormat::KnownFormat(KnownFormat::Binary);
                let value = text().format(Some(binary)).max_length(Some(VALUE_BYTES_MAX));
                (OCTETS, Content::new(Some(value)))
            }
            Payload::Json(name) => (JSON, Content::new(Some(Ref::from_schema_name(name)))),
            Payload::Events => {
                // Tools apply the schema to each event, not to the whole stream.
                let event = ObjectBuilder::new()
                    .property("event", text().enum_values(Some(["commit", "progress", "problem"])))
                    .property("id", text().pattern(Some("^[0-9]+$")))
                    .property("data", text().content_media_type(JSON))
                    .required("event")
                    .required("data");
                ("text/event-stream", Content::new(Some(event)))
            }
            Payload::Description => (JSON, Content::new(None::<Schema>)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn openapi_has_no_dangling_references() {
        let described = describe();
        let all: Value = serde_json::from_str(&described).unwrap();
        let references = described.split("\"$ref\":\"#").skip(1);
        let references: Vec<&str> = references.filter_map(|rest| rest.split('"').next()).collect();
        assert!(!references.is_empty());
        for reference in references {
            assert!(all.pointer(reference).is_some(), "{reference}");
        }
    }

    #[test]
    fn bodies_have_the_members_of_their_types() {
        let described: Value = serde_json::from_str(&describe()).unwrap();
        let schemas = &described["components"]["schemas"];
        let entry = json!({"type": "array", "items": {"$ref": "#/components/schemas/Entry"}});
        for name in ["if", "put", "delete"] {
            let mut list = schemas["Transaction"]["properties"][name].clone();
            list.as_object_mut().unwrap().remove("description");
            assert_eq!(list, entry, "{name}");
        }
        assert_eq!(schemas["Transaction"]["additionalProperties"], false);
        assert_eq!(schemas["Entry"]["properties"]["exists"]["type"], "boolean");
        assert_eq!(
            schemas["Problem"]["properties"]["outcome"]["enum"],
            json!(["not-done", "done", "unknown"])
        );
    }
}
