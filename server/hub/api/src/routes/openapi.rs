//! The OpenAPI 3.1 document and a self-contained Swagger UI.

use axum::Router;
use shared::wire::rest::Problem;
use utoipa::openapi::path::{Operation, Parameter, ParameterIn, PathItem};
use utoipa::openapi::security::{
    ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme,
};
use utoipa::openapi::{Components, ContentBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Ref, RefOr, Response, Server};
use utoipa::{PartialSchema as _, ToSchema as _};
use utoipa_swagger_ui::{Config, SwaggerUi};

use crate::error::PROBLEM_JSON;
use crate::headers::csp;
use crate::middleware::cache;
use crate::public_url::BasePath;

const TOKEN_DESCRIPTION: &str = "An API token from `grapevine token create`. A server with accounts requires it.";
const USER_DESCRIPTION: &str =
    "The requesting user, on a server without accounts. With a token, the owner of the names.";

/// Returns the document's metadata and shared components, without any paths.
pub(crate) fn base_document() -> OpenApi {
    let mut components = Components::new();
    let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(TOKEN_DESCRIPTION));
    components.add_security_scheme("token", SecurityScheme::Http(token.build()));
    let user = ApiKey::Header(ApiKeyValue::with_description("X-User-Id", USER_DESCRIPTION));
    components.add_security_scheme("user", SecurityScheme::ApiKey(user));
    components.schemas.insert(Problem::name().into_owned(), Problem::schema());
    let info = InfoBuilder::new()
        .title("Grapevine")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some("Upload a file once; every machine gets it. Errors are RFC 9457 problem details."));
    OpenApiBuilder::new().info(info.build()).components(Some(components)).build()
}

/// Sets the server URL, prefixes operation IDs with their tag to make them unique, and adds the common responses and
/// the problem schema.
pub(crate) fn finish(mut api: OpenApi, base_path: &BasePath) -> OpenApi {
    api.servers = Some(vec![Server::new(base_path.to_string())]);
    // OpenAPI has no syntax for axum's wildcard parameters.
    let paths = std::mem::take(&mut api.paths.paths).into_iter();
    api.paths.paths = paths.map(|(path, item)| (path.replace("{*", "{"), item)).collect();
    for (path, item) in &mut api.paths.paths {
        for (is_write, operation) in operations(item) {
            add_common_responses(path, is_write, operation);
            add_token(path, operation);
            add_octet_streams(operation);
            let area = operation.tags.iter().flatten().next().cloned().unwrap_or_default();
            operation.operation_id = operation.operation_id.take().map(|name| format!("{area}_{name}"));
            for (status, response) in &mut operation.responses.responses {
                if let RefOr::T(response) = response
                    && status.as_str() >= "400"
                    && response.content.is_empty()
                {
                    add_problem(response);
                }
            }
        }
    }
    api
}

/// Returns each operation, and whether it is a write.
fn operations(path: &mut PathItem) -> impl Iterator<Item = (bool, &mut Operation)> {
    let reads = [&mut path.get, &mut path.head].into_iter().flatten();
    let writes = [&mut path.put, &mut path.post, &mut path.patch, &mut path.delete].into_iter().flatten();
    reads.map(|read| (false, read)).chain(writes.map(|write| (true, write)))
}

fn is_public(path: &str) -> bool {
    path == "/health" || path.starts_with("/install/")
}

/// Offers a token as the alternative to what the operation needs on a server without accounts.
fn add_token(path: &str, operation: &mut Operation) {
    if !is_public(path) {
        let alternatives = operation.security.get_or_insert_with(|| vec![SecurityRequirement::default()]);
        alternatives.insert(0, SecurityRequirement::new("token", [""; 0]));
    }
}

/// Adds the responses of the layers and extractors, unless the operation has its own description of that status.
fn add_common_responses(path: &str, is_write: bool, operation: &mut Operation) {
    let has_body = operation.request_body.is_some();
    let is_query = |it: &RefOr<Parameter>| matches!(it, RefOr::T(it) if it.parameter_in == ParameterIn::Query);
    let has_query = operation.parameters.iter().flatten().any(is_query);
    let is_public = is_public(path);
    let names_file = path.starts_with("/files/{id}") || path.starts_with("/shares/{id}");
    let has_json = |it: &RefOr<Response>| matches!(it, RefOr::T(it) if it.content.contains_key("application/json"));
    let is_tagged =
        !is_write && cache::tags_json(path) && operation.responses.responses.get("200").is_some_and(has_json);
    let responses = [
        (is_tagged, "304", "Not modified (If-None-Match)"),
        (true, "400", "The path or a header is malformed"),
        (!is_public, "401", "Authentication required"),
        (true, "403", "Your role or your grants do not permit this, or the Host or Origin header is not allowed"),
        (names_file, "404", "The file does not exist, or you do not have access"),
        (has_body, "408", "Timed out reading the request body"),
        (is_tagged, "412", "If-Match does not match the ETag"),
        (has_body, "413", "The body is larger than 64 KiB"),
        (has_body, "415", "The body must be uncompressed application/json"),
        (has_query || !is_public, "422", "A parameter or a header is invalid"),
    ];
    for (_, status, description) in responses.into_iter().filter(|(applies, ..)| *applies) {
        operation.responses.responses.entry(status.to_owned()).or_insert_with(|| Response::new(description).into());
    }
}

/// Repeats each body of any media type as `application/octet-stream`, because client generators skip wildcards.
fn add_octet_streams(operation: &mut Operation) {
    const ANY: &str = "*/*";
    const BYTES: &str = "application/octet-stream";

    if let Some(RefOr::T(body)) = &mut operation.request_body
        && let Some(content) = body.content.get(ANY).cloned()
    {
        body.content.insert(BYTES.to_owned(), content);
    }
    for response in operation.responses.responses.values_mut() {
        if let RefOr::T(response) = response
            && let Some(content) = response.content.get(ANY).cloned()
        {
            response.content.insert(BYTES.to_owned(), content);
        }
    }
}

fn add_problem(response: &mut Response) {
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name(Problem::name()))).build();
    response.content.insert(PROBLEM_JSON.to_owned(), RefOr::T(content));
}

/// Serves `/openapi.json` and the Swagger UI at `/docs`.
pub(crate) fn pages<S: Clone + Send + Sync + 'static>(api: OpenApi) -> Router<S> {
    // A relative URL works under any base path.
    let config = Config::from("../openapi.json").validator_url("none");
    csp::apply(csp::api_docs(), SwaggerUi::new("/docs").url("/openapi.json", api).config(config).into())
}
