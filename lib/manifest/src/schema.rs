//! The JSON Schema of the files, for editors.

use chancery_api::chancery::set::v1::Kind;
use serde_json::{Map, Value, json};

use crate::fields::{Field, KINDS, Rule, Shape, fields_of, kind_name, section};
use crate::item::FOR_EACH;

/// The schema as indented JSON. It is of draft 7, which editors support best.
#[must_use]
pub fn schema() -> String {
    let mut sections = Map::from_iter([
        ("$schema".to_owned(), json!({"type": "string"})),
        (
            "set".to_owned(),
            json!({
                "description": "Name of the set. A department's members use the department's name, or begin with it and a dot.",
                "type": "string",
                "pattern": "^[a-z0-9.-]{1,127}$",
            }),
        ),
    ]);
    let placeholder = json!({"type": "string", "pattern": "\\$\\{"});
    let mut definitions = Map::from_iter([("placeholder".to_owned(), placeholder)]);
    for kind in KINDS {
        let items = json!({"$ref": format!("#/definitions/{}", kind_name(kind))});
        sections.insert(
            section(kind).to_owned(),
            json!({"type": ["array", "null"], "items": items}),
        );
        definitions.insert(kind_name(kind).to_owned(), object(kind));
    }
    let set = json!({"type": "object", "required": ["set"], "additionalProperties": false, "properties": sections});
    definitions.insert("set".to_owned(), set);
    let mut schema = json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "A set for chancery plan and apply",
        "if": {"type": "array"},
        "then": {"items": {"$ref": "#/definitions/set"}},
        "else": {"$ref": "#/definitions/set"},
        "definitions": definitions,
    });
    schema.sort_all_objects();
    format!("{schema:#}\n")
}

fn object(kind: Kind) -> Value {
    let fields = fields_of(kind);
    let mut properties: Map<_, _> = fields
        .iter()
        .map(|field| (field.name.to_owned(), property(field)))
        .collect();
    let for_each = json!({
        "description": "Declares one object for each item. ${each} in the other fields stands for the item, and ${each.NAME} for its field NAME.",
        "type": "array",
    });
    properties.insert(FOR_EACH.to_owned(), for_each);
    let required: Vec<_> = fields
        .iter()
        .filter(|field| field.is_required)
        .map(|field| field.name)
        .collect();
    json!({"type": "object", "required": required, "additionalProperties": false, "properties": properties})
}

fn property(field: &Field) -> Value {
    let or_placeholder =
        |schema: Value| json!({"anyOf": [schema, {"$ref": "#/definitions/placeholder"}]});
    let text = |rule| match rule {
        Rule::OneOf(words) => or_placeholder(json!({"enum": words})),
        Rule::Any | Rule::Check(_) => json!({"type": "string"}),
    };
    let mut schema = match field.shape {
        Shape::Text(rule) => text(rule),
        Shape::List(rule) => json!({"type": ["array", "string"], "items": text(rule)}),
        Shape::Claims => {
            json!({"type": "object", "additionalProperties": {"type": ["string", "array", "object"]}})
        }
        Shape::Flag => or_placeholder(json!({"type": "boolean"})),
        Shape::Count => or_placeholder(json!({"type": "integer", "minimum": 0})),
        Shape::Duration => json!({"type": ["string", "integer"], "examples": ["1h", "30m"]}),
        Shape::Time => json!({"type": ["string", "integer"], "examples": ["2030-01-31T12:00:00Z"]}),
    };
    schema["description"] = field.doc.into();
    schema
}
