//! Templates in the specs of services and in the data of secrets and configs: `{{.Service.Name}}-{{.Task.Slot}}`.
//!
//! The language is Go's `text/template`, without named templates. All values are available once the task is scheduled.
//!
//! The `gtmpl-ng` crate (1.0) cannot replace this module, because it differs from swarm mode in ways that users see:
//!
//! - A missing label expands to `<no value>`. In swarm mode, `.Service.Labels.x` fails and `index` yields "".
//! - Its error messages are not Go's, and it prints structs as maps.
//! - Its functions are plain `fn` pointers, so `env`, `secret` and `config` cannot capture the task's data.
//! - Its limits apply to each render, not to all templates of a task together.
//!
//! Source: swarmkit `template`; Go `text/template`, as in Go 1.24.
//!
//! **Invariant**: a template can read only its service, node and task, and its own container's environment, secrets and
//! configs.

mod functions;
mod parse;
mod printf;
mod run;
#[cfg(test)]
mod tests;
mod token;
mod value;

use std::cell::Cell;
use std::collections::BTreeMap;

use functions::CallError;
use value::Value;

/// A template parse or execution error, with Go's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("template: expansion:{line}:{failure}")]
pub struct TemplateError {
    line: usize,
    failure: ErrorDetail,
}

/// The part of a [`TemplateError`] that follows the line number. It may quote the template.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum ErrorDetail {
    #[error(" {problem}")]
    Parse { problem: String },
    #[error("{column}: executing \"expansion\" at <{expression}>: {problem}")]
    Execution {
        column: usize,
        expression: String,
        problem: String,
    },
}

impl TemplateError {
    /// Returns the error's location as `line N`, without any template content.
    pub fn place(&self) -> String {
        format!("line {}", self.line)
    }
}

/// The task that a template is expanded for.
#[derive(Debug, Clone)]
pub struct Context {
    root: Value,
    /// The remaining evaluation budget in bytes, shared by all templates of the task.
    budget: Cell<usize>,
}

/// The values available to templates.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// `.Service.ID`
    pub service_id: &'a str,
    /// `.Service.Name`
    pub service_name: &'a str,
    /// `.Service.Labels`
    pub service_labels: &'a BTreeMap<String, String>,
    /// `.Node.ID`
    pub node_id: &'a str,
    /// `.Node.Hostname`
    pub node_hostname: &'a str,
    /// `.Node.Platform.Architecture`
    pub architecture: &'a str,
    /// `.Node.Platform.OS`
    pub os: &'a str,
    /// `.Task.ID`
    pub task_id: &'a str,
    /// `.Task.Name`
    pub task_name: &'a str,
    /// `.Task.Slot`: the slot number, or its node's ID for global services.
    pub task_slot: &'a str,
}

/// The container data available to templated secrets and configs.
#[derive(Debug, Clone, Default)]
pub struct Payloads<'a> {
    /// Environment variables.
    pub env: BTreeMap<&'a str, &'a str>,
    /// Secrets by target.
    pub secrets: BTreeMap<&'a str, &'a [u8]>,
    /// Configs by target.
    pub configs: BTreeMap<&'a str, &'a [u8]>,
}

/// An expanded secret or config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expanded {
    /// The text.
    pub text: String,
    /// True if the text includes a secret and must be treated as one.
    pub is_secret: bool,
}

impl Context {
    /// Creates the template context for a task.
    pub fn new(facts: &Facts<'_>) -> Self {
        let text = |text: &str| Value::Text(text.to_owned());
        let labels = facts.service_labels.iter();
        let labels = labels.map(|(key, value)| (key.clone(), text(value)));
        let service = vec![
            ("ID", text(facts.service_id)),
            ("Name", text(facts.service_name)),
            ("Labels", Value::Map(labels.collect())),
        ];
        let platform = vec![
            ("Architecture", text(facts.architecture)),
            ("OS", text(facts.os)),
        ];
        let node = vec![
            ("ID", text(facts.node_id)),
            ("Hostname", text(facts.node_hostname)),
            ("Platform", Value::Object("template.Platform", platform)),
        ];
        let task = vec![
            ("ID", text(facts.task_id)),
            ("Name", text(facts.task_name)),
            ("Slot", text(facts.task_slot)),
        ];
        let root = vec![
            (
                "Service",
                Value::Object(
                    "struct { ID string; Name string; Labels map[string]string }",
                    service,
                ),
            ),
            (
                "Node",
                Value::Object(
                    "struct { ID string; Hostname string; Platform template.Platform }",
                    node,
                ),
            ),
            (
                "Task",
                Value::Object("struct { ID string; Name string; Slot string }", task),
            ),
        ];
        Self {
            root: Value::Object("*template.Context", root),
            budget: Cell::new(run::BUDGET_BYTES),
        }
    }

    /// Expands a templated spec field.
    pub fn expand(&self, text: &str) -> Result<String, TemplateError> {
        let mut none = |name: &str, _: &str| {
            Err(CallError::Unavailable {
                function: name.to_owned(),
            })
        };
        self.run(text, &[], &mut none)
    }

    /// Expands the data of a secret or a config, which may also call `env`, `secret` and `config`.
    pub fn expand_payload(
        &self,
        text: &str,
        payloads: &Payloads<'_>,
    ) -> Result<Expanded, TemplateError> {
        let mut is_secret = false;
        let text = self.run(text, &["env", "secret", "config"], &mut |function, name| {
            let data = match function {
                "env" => return Ok((*payloads.env.get(name).unwrap_or(&"")).to_owned()),
                "secret" => payloads.secrets.get(name),
                _ => payloads.configs.get(name),
            };
            is_secret |= function == "secret";
            let data = data.ok_or_else(|| CallError::NoSuchTarget {
                function: function.to_owned(),
                target: name.to_owned(),
            })?;
            let text = std::str::from_utf8(data);
            text.map(str::to_owned).map_err(|_| CallError::NotUtf8 {
                function: function.to_owned(),
                target: name.to_owned(),
            })
        })?;
        Ok(Expanded { text, is_secret })
    }

    fn run(
        &self,
        text: &str,
        extra_functions: &[&str],
        lookup: run::Lookup<'_>,
    ) -> Result<String, TemplateError> {
        if !text.contains("{{") {
            return Ok(text.to_owned());
        }
        let is_function = |name: &str| {
            functions::is_builtin(name)
                || matches!(name, "and" | "or")
                || extra_functions.contains(&name)
        };
        let nodes = parse::parse(text, &is_function).map_err(|malformed| {
            let line = line_and_column(text, malformed.at).0;
            let failure = ErrorDetail::Parse {
                problem: malformed.problem,
            };
            TemplateError { line, failure }
        })?;
        run::run(&nodes, &self.root, &self.budget, lookup).map_err(|error| {
            let (line, column) = line_and_column(text, error.at);
            let failure = ErrorDetail::Execution {
                column,
                expression: error.expression,
                problem: error.problem,
            };
            TemplateError { line, failure }
        })
    }
}

/// Lines count from 1, columns from 0.
fn line_and_column(text: &str, at: usize) -> (usize, usize) {
    let before = &text.as_bytes()[..at.min(text.len())];
    let lines = before.iter().filter(|byte| **byte == b'\n').count();
    let start = before
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |at| at + 1);
    (lines + 1, before.len() - start)
}
