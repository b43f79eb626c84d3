//! The routes as an OpenAPI 3.1 document, with the schemas of the views.

use banyan_proto::views::schemas::{ALL, definitions, openapi_generator};
use schemars::SchemaGenerator;
use serde_json::{Value, json};

use super::access::Right;
use super::routes::{
    Answer::{self, Events, Lines, Other, View},
    Body::{self, Json, None as Nothing},
    ROUTES, Route,
};

/// Builds the OpenAPI document.
#[must_use]
pub fn document() -> Value {
    let mut generator = openapi_generator();
    let mut paths = json!({});
    for route in ROUTES {
        if route.summary.is_some() {
            // OpenAPI has no mark for a parameter that may contain slashes.
            paths[route.path.replace('*', "")][route.method] = operation(route, &mut generator);
        }
    }
    let mut schemas = serde_json::Map::new();
    for named in ALL {
        let mut schema = named.enveloped(&mut generator);
        // Generators name a class after the part of its title behind the last slash.
        schema["title"] = json!(component(named.name));
        schemas.insert(component(named.name), schema);
    }
    schemas.extend(definitions(&mut generator));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Banyan",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The API of a node. Its owner may use all of it on the unix socket. \
                The socket's group, and tokens on the HTTP port, have the operations whose x-right is read or use.",
            "license": { "name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0" },
        },
        "servers": [{ "url": "http://banyan", "description": "the socket, by default $XDG_RUNTIME_DIR/banyan/default.sock" },
            { "url": "http://127.0.0.1:7070", "description": "the port of --http" }],
        "paths": paths,
        "security": [{}],
        "components": { "schemas": schemas, "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } } },
    })
}

fn operation(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let Route { method, summary, query, body, answer, .. } = route;
    let path = route.path.replace('*', "");
    let in_path = path
        .split('{')
        .skip(1)
        .filter_map(|rest| rest.split('}').next())
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
    let in_query = query.iter().map(|(name, description)| {
        json!({ "name": name, "in": "query", "description": description, "schema": { "type": "string" } })
    });
    let words = path.split(['/', '{', '}', '.']).filter(|word| !word.is_empty() && *word != "v1");
    let mut content = match answer {
        View(name) => json!({ "application/json": { "schema": reference(name) } }),
        Events(name) => json!({ "text/event-stream": items(name) }),
        Lines(name) => json!({ "application/jsonl": items(name) }),
        Answer::Bytes => json!({ "application/octet-stream": binary() }),
        Other("application/json") => json!({ "application/json": { "schema": { "type": "object" } } }),
        Other(kind) if kind.starts_with("video/") => json!({ (*kind): binary() }),
        Other(kind) => json!({ (*kind): { "schema": { "type": "string" } } }),
    };
    if let Some(name) = route.events {
        content["text/event-stream"] = items(name);
    }
    let mut operation = json!({
        "operationId": words.fold((*method).to_owned(), |id, word| id + "_" + word),
        "summary": summary,
        "x-right": route.right.as_str(),
        "parameters": in_path.chain(in_query).collect::<Vec<_>>(),
        "responses": {
            "200": { "description": "Success", "content": content },
            "default": {
                "description": "An error; the code gives the reason",
                "content": { "application/json": { "schema": reference("banyan.error/v1") } },
            },
        },
    });
    if route.right < Right::Administer {
        operation["security"] = json!([{}, { "token": [] }]);
    }
    match body {
        Nothing => {}
        Json(schema) => {
            let content = json!({ "application/json": { "schema": schema(generator) } });
            operation["requestBody"] = json!({ "required": true, "content": content });
        }
        Body::Bytes => {
            operation["requestBody"] = json!({ "required": true, "content": { "application/octet-stream": binary() } });
        }
    }
    operation
}

/// A stream of views. OpenAPI 3.1 has no keyword for the schema of an item, so that is an extension.
fn items(name: &str) -> Value {
    json!({ "schema": { "type": "string" }, "x-itemSchema": reference(name) })
}

fn binary() -> Value {
    json!({ "schema": { "type": "string", "format": "binary" } })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{}", component(name)) })
}

/// Converts a schema name to an OpenAPI component name, such as `banyan.status.v1`.
fn component(name: &str) -> String {
    name.replace('/', ".")
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    #[test]
    fn every_reference_leads_somewhere() {
        let document = document();
        let text = document.to_string();
        assert!(text.matches("\"$ref\"").count() > 50);
        for reference in text.split("\"$ref\":\"#").skip(1) {
            let path = reference.split('"').next().expect("it ends");
            assert!(document.pointer(path).is_some(), "{path}");
        }
    }

    #[test]
    fn every_route_of_the_router_is_described() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        let mut routes = 0;
        let files = fs::read_dir(folder).expect("it is there").map(|file| file.expect("it is listed").path());
        for file in files.filter(|file| file.extension().is_some_and(|extension| extension == "rs")) {
            let source = fs::read_to_string(file).expect("it is text");
            for route in source.split(".route(\"").skip(1) {
                let path = route.split('"').next().expect("it ends");
                let prefix = path.split('{').next().expect("there is a first part");
                let described = |known: &str| if prefix == path { known == path } else { known.starts_with(prefix) };
                assert!(ROUTES.iter().any(|known| described(known.path)), "{path} is not in ROUTES");
                routes += usize::from(path.starts_with("/v1/"));
            }
        }
        assert!(routes >= 10, "{routes} routes were found");
    }

    #[test]
    fn every_answer_has_a_schema() {
        for Route { path, answer, .. } in ROUTES {
            if let View(name) | Events(name) | Lines(name) = answer {
                assert!(ALL.iter().any(|named| named.name == *name), "{path}: {name} is not in views::schemas::ALL");
            }
        }
    }
}
