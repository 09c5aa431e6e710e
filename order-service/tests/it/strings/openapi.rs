//! Finds the strings of the requests in an OpenAPI document, and puts values into them.

use std::collections::BTreeMap;

use reqwest::{Method, Url};
use serde_json::{Value, json};

/// A request of an OpenAPI document.
pub(super) struct OpenApiOperation<'d> {
    pub(super) service: &'d str,
    document: &'d Value,
    pub(super) method: Method,
    pub(super) path: &'d str,
    described: &'d Value,
}

/// The location of a string (`path`, `query`, `header` or `body`), and its name.
pub(super) type RequestFieldKey<'d> = (&'d str, &'d str);
/// The values of a request's strings, by their names.
pub(super) type FieldValues = BTreeMap<String, String>;

impl<'d> OpenApiOperation<'d> {
    pub(super) fn all(service: &'d str, document: &'d Value) -> impl Iterator<Item = Self> {
        members(&document["paths"]).flat_map(move |(path, methods)| {
            members(methods).map(move |(method, described)| Self {
                service,
                document,
                method: method.to_uppercase().parse().unwrap(),
                path,
                described,
            })
        })
    }

    /// Follows a reference, and takes the first of several choices.
    fn resolved(&self, schema: &'d Value) -> &'d Value {
        let referred = schema["$ref"].as_str().and_then(|target| self.document.pointer(&target[1..]));
        let inner = referred.or_else(|| ["allOf", "anyOf", "oneOf"].iter().find_map(|choice| schema[choice].get(0)));
        inner.map_or(schema, |inner| self.resolved(inner))
    }

    fn is_string(&self, schema: &'d Value) -> bool {
        self.resolved(schema)["type"].to_string().contains("string")
    }

    pub(super) fn parameters(&self) -> impl Iterator<Item = RequestFieldKey<'d>> {
        let all = self.described["parameters"].as_array().into_iter().flatten();
        let strings = all.filter(|parameter| self.is_string(&parameter["schema"]));
        strings.map(|parameter| (parameter["in"].as_str().unwrap(), parameter["name"].as_str().unwrap()))
    }

    fn body_schema(&self) -> Option<&'d Value> {
        self.described["requestBody"]["content"]["application/json"].get("schema")
    }

    pub(super) fn fields(&self) -> Vec<RequestFieldKey<'d>> {
        let in_body = self.body_schema().into_iter().flat_map(|schema| self.strings_in("", schema));
        self.parameters().chain(in_body.map(|name| ("body", name))).collect()
    }

    fn strings_in(&self, name: &'d str, schema: &'d Value) -> Vec<&'d str> {
        let schema = self.resolved(schema);
        match schema.get("items") {
            Some(item) => self.strings_in(name, item),
            None if self.is_string(schema) => vec![name],
            None => members(&schema["properties"]).flat_map(|(name, inner)| self.strings_in(name, inner)).collect(),
        }
    }

    /// Returns the JSON of the body, or nothing if the request has none.
    pub(super) fn body(&self, strings: &FieldValues) -> String {
        self.body_schema().map(|schema| self.filled("", schema, strings).to_string()).unwrap_or_default()
    }

    /// Returns JSON with the strings that have a value. Every required number is the price of a book.
    fn filled(&self, name: &str, schema: &'d Value, strings: &FieldValues) -> Value {
        let schema = self.resolved(schema);
        let is_required = |name: &str| schema["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
        match schema["type"].as_str() {
            Some("array") => json!([self.filled(name, &schema["items"], strings)]),
            Some("object") => members(&schema["properties"])
                .filter(|(name, _)| is_required(name) || strings.contains_key(*name))
                .map(|(name, inner)| (name, self.filled(name, inner, strings)))
                .collect(),
            Some("integer") => json!(1_000),
            _ => json!(strings[name]),
        }
    }

    pub(super) fn url(&self, base: &str, strings: &FieldValues) -> Url {
        let mut url: Url = base.parse().unwrap();
        for segment in self.path.split('/').skip(1) {
            let name = segment.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
            url.path_segments_mut().unwrap().pop_if_empty().push(name.map_or(segment, |name| &strings[name]));
        }
        for (_, name) in
            self.parameters().filter(|(location, name)| *location == "query" && strings.contains_key(*name))
        {
            url.query_pairs_mut().append_pair(name, &strings[name]);
        }
        url
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let members = object.as_object().into_iter().flatten();
    members.map(|(name, value)| (name.as_str(), value)).collect::<BTreeMap<_, _>>().into_iter()
}
