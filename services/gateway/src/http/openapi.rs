//! The OpenAPI 3.1 description of Assay's own REST API, generated from the types of its requests and responses.

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde_json::{Value, json};

use super::dialects::assay::{ErrorBody, Models, RowScores, RowTexts, RowsRequest};

/// Returns the description.
pub(super) fn description() -> Value {
    let error_schema =
        json!({ "type": "object", "required": ["error"], "properties": { "error": output_schema::<ErrorBody>() } });
    let responses = |response_schema: Schema| {
        let content = |schema: Value| json!({ "application/json": { "schema": schema } });
        json!({
            "200": { "description": "The answer.", "content": content(response_schema.to_value()) },
            "default": {
                "description": "An error. With Retry-After, a later retry may succeed.",
                "content": content(error_schema.clone()),
            },
        })
    };

    let request_body =
        json!({ "required": true, "content": { "application/json": { "schema": input_schema::<RowsRequest>() } } });
    let header = |name: &str, kind: &str, description: &str| {
        let schema = json!({ "type": kind });
        json!({ "name": name, "in": "header", "schema": schema, "description": description })
    };
    let headers = json!([
        header("x-assay-timeout", "number", "Timeout of the request in seconds."),
        header("x-assay-tenant", "string", "Tenant to charge."),
        header("x-request-id", "string", "Id of the request, also in the response."),
    ]);
    let post = |summary: &str, response_schema: Schema| {
        let responses = responses(response_schema);
        json!({
            "post": { "summary": summary, "parameters": headers, "requestBody": request_body, "responses": responses },
        })
    };

    let score = post("Returns the scores of conversations.", output_schema::<RowScores>());
    let tokenize = post("Returns the text and the tokens that the model reads.", output_schema::<RowTexts>());
    let list_models =
        json!({ "summary": "Lists the served models.", "responses": responses(output_schema::<Models>()) });

    json!({
        "openapi": "3.1.0",
        "info": { "title": "Assay", "version": env!("CARGO_PKG_VERSION") },
        "paths": {
            "/assay/v1/score": score,
            "/assay/v1/tokenize": tokenize,
            "/assay/v1/models": { "get": list_models },
        },
    })
}

fn output_schema<T: JsonSchema>() -> Schema {
    schema::<T>(SchemaSettings::draft2020_12().for_serialize())
}

fn input_schema<T: JsonSchema>() -> Schema {
    schema::<T>(SchemaSettings::draft2020_12().for_deserialize())
}

fn schema<T: JsonSchema>(settings: SchemaSettings) -> Schema {
    let inlined = settings.with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    inlined.into_generator().into_root_schema_for::<T>()
}
