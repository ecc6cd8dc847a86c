//! The form that edits a service, and the difference that it would make.
//!
//! **Invariant**: a field that was not edited changes nothing, and what is applied is what was reviewed.

use api_compat::protocol::query::Query;
use askama::Template;
use flotilla_model::parse::{read_cpus, read_size_or_zero};
use flotilla_model::resources::Memory;
use flotilla_planner::acme::short_digest;
use serde_json::{Value, json};

use crate::{FormError, Page, Role, Table, versions};

/// The field with the digest of the spec that the form was filled from.
const BASE: &str = "base";
/// The field, label and place in `Resources` of each amount.
const AMOUNTS: [(&str, &str, &str, &str); 4] = [
    ("reserve-cpu", "Reserved CPUs", "Reservations", "NanoCPUs"),
    (
        "reserve-memory",
        "Reserved memory",
        "Reservations",
        "MemoryBytes",
    ),
    ("limit-cpu", "CPU limit", "Limits", "NanoCPUs"),
    ("limit-memory", "Memory limit", "Limits", "MemoryBytes"),
];

#[derive(Template)]
#[template(path = "edit.html")]
struct Form<'a> {
    fields: &'a Query,
    has_replicas: bool,
    refusal: Option<&'a str>,
}

/// The changes, with a form that applies exactly these.
#[derive(Template)]
#[template(path = "review.html")]
struct Review {
    changes: Option<Table>,
    fields: Vec<(&'static str, String)>,
}

/// Renders the form for a service's spec. If it was `submitted`, the page also has its changes or its error.
pub fn page(name: &str, spec: &Value, submitted: &Query) -> Page {
    let is_submitted = submitted.contains(BASE);
    let mut fields = Query::default();
    fields.set("name", name);
    let mut hidden = vec![("name", name.to_owned())];
    // The edits of an outdated form would undo somebody else's.
    let is_current = submitted.text(BASE) == digest(spec);
    for (field, now) in values(spec) {
        let text = if is_current {
            submitted.text(field)
        } else {
            &now
        };
        fields.set(field, text);
        hidden.push((field, text.to_owned()));
    }
    let edited = is_submitted.then(|| apply(spec, submitted)).transpose();
    let refusal = edited.as_ref().err().map(FormError::to_string);
    let form = Form {
        fields: &fields,
        has_replicas: spec["Mode"]["Replicated"].is_object(),
        refusal: refusal.as_deref(),
    };
    let page = Page::new(format!("Edit {name}"));
    let Ok(Some(edited)) = &edited else {
        return page.fixed("form", &form);
    };
    let mut changes = versions::changes(&spec.to_string(), &edited.to_string(), Role::Admin);
    // A new order of the variables replaces the tasks too.
    let [before, after] = [spec, edited].map(|it| &it["TaskTemplate"]["ContainerSpec"]["Env"]);
    let path = versions::ENVIRONMENT;
    if before != after && !changes.iter().any(|change| change[0].starts_with(path)) {
        changes.push([path.to_owned(), before.to_string(), after.to_string()]);
    }
    let table = versions::table("Changes", &["Setting", "Now", "After the update"], &changes);
    let review = Review {
        changes: (!changes.is_empty()).then_some(table),
        fields: hidden,
    };
    page.fixed("review", &review).fixed("form", &form)
}

/// Returns the spec with the form's edits. Fails if it has changed since the form was filled.
pub fn apply(spec: &Value, form: &Query) -> Result<Value, FormError> {
    if form.text(BASE) != digest(spec) {
        return Err(FormError::Outdated);
    }
    let mut edited = spec.clone();
    for (field, before) in values(spec) {
        let text = form.text(field).trim();
        if !text.lines().eq(before.lines()) {
            set(&mut edited, field, text)?;
        }
    }
    Ok(edited)
}

fn set(spec: &mut Value, field: &str, text: &str) -> Result<(), FormError> {
    let container = ["TaskTemplate", "ContainerSpec"];
    let (path, value) = match (field, AMOUNTS.iter().find(|it| it.0 == field)) {
        (_, Some((_, label, kind, unit))) => {
            let amount = match (text, *unit) {
                ("" | "0", _) => Ok(0),
                (_, "NanoCPUs") => read_cpus(text),
                _ => read_size_or_zero(text),
            };
            let amount = amount.map_err(|source| FormError::Amount { label, source })?;
            (vec!["TaskTemplate", "Resources", kind, unit], json!(amount))
        }
        ("image", _) if text.is_empty() => return Err(FormError::NoImage),
        ("image", _) => ([&container[..], &["Image"]].concat(), json!(text)),
        ("environment", _) => (
            [&container[..], &["Env"]].concat(),
            json!(read_environment(text)?),
        ),
        ("replicas", _) if spec["Mode"]["Replicated"].is_object() => {
            let count: u64 = text
                .parse()
                .map_err(|_| FormError::Replicas(text.to_owned()))?;
            (vec!["Mode", "Replicated", "Replicas"], json!(count))
        }
        _ => return Ok(()),
    };
    let place = path.into_iter().fold(spec, |parent, key| {
        if !parent.is_object() {
            *parent = json!({});
        }
        &mut parent[key]
    });
    *place = value;
    Ok(())
}

/// Returns the fields with the values that the spec has.
fn values(spec: &Value) -> Vec<(&'static str, String)> {
    let task = &spec["TaskTemplate"];
    let replicas = spec["Mode"]["Replicated"]["Replicas"].as_u64();
    let image = task["ContainerSpec"]["Image"].as_str().unwrap_or_default();
    let variables = task["ContainerSpec"]["Env"]
        .as_array()
        .into_iter()
        .flatten();
    let variables: Vec<_> = variables
        .filter_map(Value::as_str)
        .map(variable_line)
        .collect();
    let mut all = vec![
        (BASE, digest(spec)),
        (
            "image",
            image.split('@').next().unwrap_or_default().to_owned(),
        ),
        ("environment", variables.join("\n")),
        (
            "replicas",
            replicas.map(|it| it.to_string()).unwrap_or_default(),
        ),
    ];
    all.extend(AMOUNTS.map(|(field, _, kind, unit)| {
        let text = match task["Resources"][kind][unit].as_u64() {
            None | Some(0) => String::new(),
            Some(nanos) if unit == "NanoCPUs" => (nanos as f64 / 1e9).to_string(),
            Some(bytes) => Memory(bytes).exact(),
        };
        (field, text)
    }));
    all
}

/// A variable that would not survive as a line is written as a JSON string.
fn variable_line(variable: &str) -> String {
    let is_plain = variable == variable.trim()
        && !variable.is_empty()
        && !variable.starts_with('"')
        && !variable.contains(char::is_control);
    if is_plain {
        variable.to_owned()
    } else {
        json!(variable).to_string()
    }
}

fn read_environment(text: &str) -> Result<Vec<String>, FormError> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let variable = |line: &str| {
        if line.starts_with('"') {
            serde_json::from_str(line).map_err(|_| FormError::QuotedVariable)
        } else {
            Ok(line.to_owned())
        }
    };
    lines.map(variable).collect()
}

fn digest(spec: &Value) -> String {
    format!("{:016x}", short_digest(&spec.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> Value {
        let container =
            json!({"Image": "web:1@sha256:0", "Env": ["A=1", "KEY=one\ntwo "], "User": "me"});
        let resources = json!({"Limits": {"MemoryBytes": 100_000_001}, "Reservations": null});
        json!({"Mode": {"Replicated": {"Replicas": 2}}, "TaskTemplate": {"ContainerSpec": container, "Resources": resources}})
    }

    /// Returns the form as a browser sends it.
    fn form(edits: &[(&str, &str)]) -> Query {
        let mut form = Query::default();
        for (field, text) in values(&spec()) {
            form.set(field, &text.replace('\n', "\r\n"));
        }
        edits.iter().for_each(|(field, text)| form.set(field, text));
        form
    }

    #[test]
    fn only_edited_fields_change() {
        assert_eq!(apply(&spec(), &form(&[])), Ok(spec()));
        let environment = format!("{}\r\n\r\n B=2", form(&[]).text("environment"));
        let edits = [
            ("environment", &*environment),
            ("reserve-cpu", " 0.5"),
            ("replicas", "3"),
        ];
        let mut expected = spec();
        expected["Mode"]["Replicated"]["Replicas"] = json!(3);
        expected["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["A=1", "KEY=one\ntwo ", "B=2"]);
        expected["TaskTemplate"]["Resources"]["Reservations"] = json!({"NanoCPUs": 500_000_000});
        assert_eq!(apply(&spec(), &form(&edits)), Ok(expected));
        crate::tests::check("edit", &page("web", &spec(), &form(&edits)));
    }

    #[test]
    fn bad_and_outdated_forms_are_refused() {
        for (edit, why) in [
            (("image", " "), "Name an image"),
            (("replicas", "-1"), "Replicas"),
            (("limit-memory", "lots"), "Memory limit"),
            (("environment", "\"A=1"), "JSON string"),
            ((BASE, "0"), "has changed"),
        ] {
            assert!(
                apply(&spec(), &form(&[edit])).is_err_and(|error| error.to_string().contains(why)),
                "{why}"
            );
        }
    }
}
