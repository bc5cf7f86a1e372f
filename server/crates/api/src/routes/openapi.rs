//! The OpenAPI 3.1 document and a self-contained Swagger UI.

use axum::Router;
use shared::wire::rest::Problem;
use utoipa::openapi::path::{Operation, PathItem};
use utoipa::openapi::security::{ApiKey, ApiKeyValue, SecurityScheme};
use utoipa::openapi::{Components, ContentBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Ref, RefOr, Response, Server};
use utoipa::{PartialSchema as _, ToSchema as _};
use utoipa_swagger_ui::{Config, SwaggerUi};

use crate::error::PROBLEM_JSON;
use crate::headers::csp;
use crate::public_url::BasePath;

/// Returns the document's metadata and shared components, without any paths.
pub fn base_document() -> OpenApi {
    let mut components = Components::new();
    let user = ApiKey::Header(ApiKeyValue::with_description("X-User-Id", "ID of the requesting user"));
    components.add_security_scheme("user", SecurityScheme::ApiKey(user));
    components.schemas.insert(Problem::name().into_owned(), Problem::schema());
    let info = InfoBuilder::new()
        .title("Grapevine")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some("Upload a file once; every machine gets it. Errors are RFC 9457 problem details."));
    OpenApiBuilder::new().info(info.build()).components(Some(components)).build()
}

/// Sets the server URL, prefixes operation IDs with their tag to make them unique, and adds the problem schema to error
/// responses.
pub fn finish(mut api: OpenApi, base_path: &BasePath) -> OpenApi {
    api.servers = Some(vec![Server::new(base_path.to_string())]);
    // OpenAPI has no syntax for axum's wildcard parameters.
    let paths = std::mem::take(&mut api.paths.paths).into_iter();
    api.paths.paths = paths.map(|(path, item)| (path.replace("{*", "{"), item)).collect();
    for operation in api.paths.paths.values_mut().flat_map(operations) {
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
    api
}

fn operations(path: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    [&mut path.get, &mut path.put, &mut path.post, &mut path.delete, &mut path.head].into_iter().flatten()
}

fn add_problem(response: &mut Response) {
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name(Problem::name()))).build();
    response.content.insert(PROBLEM_JSON.to_owned(), RefOr::T(content));
}

/// Serves `/openapi.json` and the Swagger UI at `/docs`.
pub fn pages<S: Clone + Send + Sync + 'static>(api: OpenApi) -> Router<S> {
    // A relative URL works under any base path.
    let config = Config::from("../openapi.json").validator_url("none");
    csp::apply(csp::api_docs(), SwaggerUi::new("/docs").url("/openapi.json", api).config(config).into())
}
