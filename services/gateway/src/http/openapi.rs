//! The OpenAPI 3.1 description of Assay's own REST API, generated from the types of its requests and responses.

use proto::v1::{GetStatusResponse, ModelVersions, VersionComparison};
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::dialects::assay::{ErrorBody, Models, RowScores, RowTexts, RowsRequest};
use super::dialects::versions::{ChangeBody, CompareBody};

/// The operations that are described so far, with the schemas that they name.
struct Description {
    paths: Map<String, Value>,
    /// The bodies of requests. Their parts are inlined, because a type can be read in more forms than it is written in.
    requests: Map<String, Value>,
    responses: SchemaGenerator,
}

/// The folder of the named schemas.
const SCHEMAS: &str = "/components/schemas";

/// The actions below `/assay/v1/versions`, with their summaries.
const VERSION_ACTIONS: [(&str, &str); 6] = [
    ("load", "Starts to load a version beside the served one."),
    ("promote", "Serves a loaded version."),
    ("rollback", "Serves the version before the last promotion."),
    ("unload", "Frees the memory of a version that is not served."),
    ("sleep", "Frees the memory of all versions."),
    ("wake", "Loads the versions again."),
];

const SCORES: &str = "A result for each conversation, even if none has a score. While no replica is ready, a call waits \
                      for its timeout, and then gets this response with the status `unavailable` in every result.";

/// Returns the description.
pub(super) fn description() -> Value {
    let settings = schema_settings().for_serialize().with(|it| it.definitions_path = SCHEMAS.into());
    let mut api = Description { paths: Map::new(), requests: Map::new(), responses: settings.into_generator() };
    api.add_scoring_routes();
    api.add_version_routes();
    api.add_page_routes();

    let mut schemas = api.responses.take_definitions(true);
    schemas.extend(api.requests);
    schemas.insert("Refusal".to_owned(), error_schema(&json!({ "type": "string" })));
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Assay", "version": env!("CARGO_PKG_VERSION") },
        "paths": api.paths,
        "components": { "schemas": schemas, "securitySchemes": { "key": { "type": "http", "scheme": "bearer" } } },
        "security": [{}, { "key": [] }],
    })
}

impl Description {
    fn add_scoring_routes(&mut self) {
        let headers = [
            parameter("header", "x-assay-timeout", "number", "Timeout of the request in seconds."),
            parameter("header", "x-assay-tenant", "string", "Tenant to charge."),
            parameter("header", "x-assay-run", "string", "Name of a run within the tenant. It may be percent-encoded."),
            parameter("header", "x-request-id", "string", "Id of the request, also in the response."),
        ];
        let stall = "Seconds by which each score of the tenant postpones the deadline.";
        let mut score_headers = headers.to_vec();
        score_headers.push(parameter("header", "x-assay-stall-timeout", "number", stall));
        score_headers.push(parameter(
            "header",
            "x-assay-probe",
            "string",
            "1 for an evaluation, which is no part of a run.",
        ));
        let route = [parameter("path", "route", "string", "Path of a dialect, with unescaped slashes: slime/reward.")];

        let summary = "Returns the scores of conversations.";
        let score = self.post::<RowsRequest, RowScores>("/assay/v1/score", "score", summary, &score_headers);
        score["responses"]["200"]["description"] = SCORES.into();

        let summary = "Returns the text and the tokens that the model reads.";
        self.post::<RowsRequest, RowTexts>("/assay/v1/tokenize", "tokenize", summary, &headers);

        let summary = "Returns the text and the tokens for the body of another dialect.";
        let explain = self.post::<Value, RowTexts>("/assay/v1/explain/{route}", "explain", summary, &route);
        explain["responses"]["default"] = json!({ "description": "An error, in the form of that dialect." });

        self.get::<Models>("/assay/v1/models", "listModels", "Lists the served models.", &[]);
    }

    fn add_version_routes(&mut self) {
        let summary = "Lists the versions of a model's weights.";
        self.get::<ModelVersions>("/assay/v1/versions", "listVersions", summary, &[model_parameter()]);

        let summary = "Compares a loaded version with the served one.";
        self.post::<CompareBody, VersionComparison>("/assay/v1/versions/compare", "compare", summary, &[]);

        for (action, summary) in VERSION_ACTIONS {
            self.post::<ChangeBody, ModelVersions>(&format!("/assay/v1/versions/{action}"), action, summary, &[]);
        }
    }

    /// Adds the routes from which the status page gets its data.
    fn add_page_routes(&mut self) {
        let run = [
            model_parameter(),
            parameter("query", "tenant", "string", "Tenant of the run; by default that of the caller."),
            parameter("query", "run", "string", "Name of the run; by default the run without a name."),
            parameter("query", "pin", "string", "The `run_pin` of the run in the status; by default any."),
        ];
        let summary = "Returns the state of models, replicas and tenants.";
        self.get::<GetStatusResponse>("/api/status", "getStatus", summary, &[]);
        self.get::<Value>("/api/usage", "getUsage", "Returns the usage of the month, over all gateways.", &[]);
        self.get::<Value>("/api/gateways", "listGateways", "Lists the gateways of the cluster.", &[]);
        self.get::<Value>("/api/run", "getRun", "Returns the curves and the histogram of a run.", &run);

        let summary = "Returns the sampled groups of a run, oldest first.";
        let order = "A time in seconds since 1970. The groups before it come first, newest first.";
        let samples = [&run[..], &[parameter("query", "back_from", "number", order)]].concat();
        self.get::<Value>("/api/samples", "getSamples", summary, &samples)["responses"]["200"] =
            json!({ "description": "Rows that `assay score` reads.", "content": { "application/jsonl": {} } });

        for (_, route) in self.paths.iter_mut().filter(|(path, _)| path.starts_with("/api/")) {
            route["get"]["responses"]["default"] = response("An error.", &reference("Refusal"));
        }
    }

    /// Adds a route without a body, and returns its operation.
    fn get<Response: JsonSchema>(&mut self, path: &str, id: &str, summary: &str, parameters: &[Value]) -> &mut Value {
        let operation = self.operation::<Response>(id, summary, parameters);
        &mut self.paths.entry(path).or_insert(json!({ "get": operation }))["get"]
    }

    /// Adds a route with a body, and returns its operation.
    fn post<Request: JsonSchema, Response: JsonSchema>(
        &mut self,
        path: &str,
        id: &str,
        summary: &str,
        parameters: &[Value],
    ) -> &mut Value {
        let settings = schema_settings().for_deserialize().with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        });
        let name = Request::schema_name();
        self.requests.insert(name.to_string(), settings.into_generator().into_root_schema_for::<Request>().into());

        let mut operation = self.operation::<Response>(id, summary, parameters);
        operation["requestBody"] = json!({ "required": true, "content": content(&reference(&name)) });
        &mut self.paths.entry(path).or_insert(json!({ "post": operation }))["post"]
    }

    fn operation<Response: JsonSchema>(&mut self, id: &str, summary: &str, parameters: &[Value]) -> Value {
        let mut answer = self.responses.subschema_for::<Response>();
        // generators of clients refuse the schema `true`, and take `{}`
        answer.ensure_object();
        let problem = error_schema(&self.responses.subschema_for::<ErrorBody>().into());
        let error = "An error. With Retry-After, a retry may succeed. `error` is a text if the call was not admitted.";
        let responses = json!({
            "200": response("The answer.", answer.as_value()),
            "401": response("The API key is missing, unknown or expired.", &reference("Refusal")),
            "default": response(error, &json!({ "anyOf": [problem, reference("Refusal")] })),
        });
        json!({ "operationId": id, "summary": summary, "parameters": parameters, "responses": responses })
    }
}

fn schema_settings() -> SchemaSettings {
    SchemaSettings::draft2020_12().with_transform(RecursiveTransform(simplify))
}

/// Rewrites what generators of clients mishandle: they require a field with a default, and refuse a choice of constants.
fn simplify(schema: &mut Schema) {
    if schema.get("default").is_some_and(|default| default.is_null() || *default == json!({})) {
        schema.remove("default");
    }

    let Some(Value::Array(choices)) = schema.get("oneOf") else { return };
    let Some(words) = choices.iter().map(|choice| choice["const"].as_str()).collect::<Option<Vec<_>>>() else { return };
    let mut description = schema.get("description").and_then(Value::as_str).unwrap_or_default().to_owned();
    for (word, choice) in words.iter().zip(choices) {
        description += &format!("\n- `{word}`: {}", choice["description"].as_str().unwrap_or_default());
    }
    *schema = schemars::json_schema!({ "type": "string", "enum": words, "description": description });
}

fn parameter(place: &str, name: &str, kind: &str, description: &str) -> Value {
    let is_required = place == "path";
    json!({ "name": name, "in": place, "required": is_required, "schema": { "type": kind }, "description": description })
}

fn model_parameter() -> Value {
    parameter("query", "model", "string", "Name of the model. Not required if only one is served.")
}

fn response(description: &str, schema: &Value) -> Value {
    json!({ "description": description, "content": content(schema) })
}

fn content(schema: &Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#{SCHEMAS}/{name}") })
}

fn error_schema(error: &Value) -> Value {
    json!({ "type": "object", "required": ["error"], "properties": { "error": error } })
}
