//! Executes a parsed template.
//!
//! Source: Go `text/template/exec.go`, with `missingkey=error`.
//!
//! **Invariant**: time and memory are bounded, because every value produced is charged to a budget.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::functions::{self, CallError};
use super::parse::{Node, Operand, Pipe, Term};
use super::value::Value;
use crate::go::strconv::quote;

/// The maximum total size of the values and output of one task's templates.
pub(super) const BUDGET_BYTES: usize = 16 << 20;
/// The fixed cost of an evaluation step.
const STEP_BYTES: usize = 100;

/// A template execution error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExecError {
    /// The byte offset in the template.
    pub(super) at: usize,
    /// The expression as written.
    pub(super) expression: String,
    /// The error message.
    pub(super) problem: String,
}

/// A callback for context-specific functions. It takes the function name and one argument.
pub(super) type Lookup<'a> = &'a mut dyn FnMut(&str, &str) -> Result<String, CallError>;

/// Executes a template. `lookup` handles functions that are not built in.
pub(super) fn run(
    nodes: &[Node],
    root: &Value,
    budget: &Cell<usize>,
    lookup: Lookup<'_>,
) -> Result<String, ExecError> {
    let mut run = Executor {
        out: String::new(),
        variables: vec![("$".to_owned(), root.clone())],
        budget: budget.get(),
        lookup,
    };
    let outcome = run.nodes(nodes, root);
    budget.set(run.budget);
    outcome?;
    Ok(run.out)
}

/// The control flow after a list of nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Next,
    Break,
    Continue,
}

struct Executor<'a> {
    out: String,
    variables: Vec<(String, Value)>,
    budget: usize,
    lookup: Lookup<'a>,
}

impl Executor<'_> {
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<Flow, ExecError> {
        let declared = self.variables.len();
        let mut flow = Flow::Next;
        for node in nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.variables.truncate(declared);
        Ok(flow)
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<Flow, ExecError> {
        match node {
            Node::Text(text) => {
                self.charge(0, text.len())?;
                self.out.push_str(text);
            }
            Node::Action(pipe) => {
                let value = self.pipe(pipe, dot)?;
                if pipe.variables.is_empty() {
                    let formatted = match value {
                        Value::Nil => "<no value>".to_owned(),
                        value => value.formatted(),
                    };
                    self.charge(0, formatted.len())?;
                    self.out.push_str(&formatted);
                }
            }
            Node::Conditional {
                with,
                branches,
                otherwise,
            } => {
                let declared = self.variables.len();
                for (condition, body) in branches {
                    let value = self.pipe(condition, dot)?;
                    if value.is_true() {
                        let flow = self.nodes(body, if *with { &value } else { dot })?;
                        self.variables.truncate(declared);
                        return Ok(flow);
                    }
                }
                let flow = self.nodes(otherwise, dot)?;
                self.variables.truncate(declared);
                return Ok(flow);
            }
            Node::Range {
                over,
                body,
                otherwise,
            } => return self.range(over, body, otherwise, dot),
            Node::Break => return Ok(Flow::Break),
            Node::Continue => return Ok(Flow::Continue),
        }
        Ok(Flow::Next)
    }

    /// Iterates over a map's entries, or from 0 up to an integer.
    fn range(
        &mut self,
        over: &Pipe,
        body: &[Node],
        otherwise: &[Node],
        dot: &Value,
    ) -> Result<Flow, ExecError> {
        let declared = self.variables.len();
        let value = self.commands(over, dot)?;
        let items: Box<dyn Iterator<Item = (Value, Value)>> = match value {
            Value::Map(map) => Box::new(
                map.into_iter()
                    .map(|(key, value)| (Value::Text(key), value)),
            ),
            Value::Int(end) => {
                Box::new((0..end).map(|number| (Value::Int(number), Value::Int(number))))
            }
            other => {
                let problem = format!("range can't iterate over {}", other.formatted());
                return Err(exec_error(&over.commands[0][0], problem));
            }
        };
        let mut is_empty = true;
        for (key, value) in items {
            is_empty = false;
            self.charge(0, 0)?;
            let values = match over.variables.len() {
                2 => vec![key, value.clone()],
                _ => vec![value.clone()],
            };
            self.set(over, values);
            let flow = self.nodes(body, &value)?;
            self.variables.truncate(declared);
            if flow == Flow::Break {
                break;
            }
        }
        match is_empty {
            true => self.nodes(otherwise, dot),
            false => Ok(Flow::Next),
        }
    }

    fn pipe(&mut self, pipe: &Pipe, dot: &Value) -> Result<Value, ExecError> {
        let value = self.commands(pipe, dot)?;
        if !pipe.variables.is_empty() {
            self.set(pipe, vec![value.clone()]);
        }
        Ok(value)
    }

    fn set(&mut self, pipe: &Pipe, values: Vec<Value>) {
        for (name, value) in pipe.variables.iter().zip(values) {
            let declared = self
                .variables
                .iter_mut()
                .rev()
                .find(|(declared, _)| declared == name);
            match declared {
                Some((_, old)) if !pipe.declares => *old = value,
                _ => self.variables.push((name.clone(), value)),
            }
        }
    }

    fn commands(&mut self, pipe: &Pipe, dot: &Value) -> Result<Value, ExecError> {
        let mut last = None;
        for command in &pipe.commands {
            last = Some(self.command(command, dot, last)?);
        }
        Ok(last.unwrap_or(Value::Nil))
    }

    fn command(
        &mut self,
        command: &[Operand],
        dot: &Value,
        last: Option<Value>,
    ) -> Result<Value, ExecError> {
        let (first, arguments) = command.split_first().expect("a command has an operand");
        let Term::Function(name) = &first.term else {
            if !arguments.is_empty() || last.is_some() {
                let problem = format!("can't give argument to non-function {}", expression(first));
                return Err(exec_error(first, problem));
            }
            return self.operand(first, dot);
        };
        if matches!(&**name, "and" | "or") {
            return self.short_circuit(first, arguments, dot, last);
        }
        let mut values = Vec::new();
        for argument in arguments {
            values.push(self.operand(argument, dot)?);
        }
        values.extend(last);
        let value = self.call(command, name, &values)?;
        self.with_fields(first, value)
    }

    /// Evaluates `and` or `or`: returns the first argument that determines the result, or else the last.
    fn short_circuit(
        &mut self,
        function: &Operand,
        arguments: &[Operand],
        dot: &Value,
        last: Option<Value>,
    ) -> Result<Value, ExecError> {
        let stop_on = function.term == Term::Function("or".to_owned());
        let mut value = None;
        for argument in arguments {
            let next = self.operand(argument, dot)?;
            if next.is_true() == stop_on {
                return Ok(next);
            }
            value = Some(next);
        }
        last.or(value).ok_or_else(|| {
            exec_error(
                function,
                format!(
                    "wrong number of args for {}: want at least 1 got 0",
                    expression(function)
                ),
            )
        })
    }

    /// Calls the function that a command begins with.
    fn call(
        &mut self,
        command: &[Operand],
        name: &str,
        values: &[Value],
    ) -> Result<Value, ExecError> {
        let result = match (functions::is_builtin(name), values) {
            (true, values) => functions::call(name, values),
            (false, [Value::Text(argument)]) => (self.lookup)(name, argument).map(Value::Text),
            (false, _) => Err(CallError::LookupArguments {
                function: name.to_owned(),
            }),
        };
        let at = command.first().map_or(0, |function| function.at);
        let value = result.map_err(|problem| ExecError {
            at,
            expression: command.iter().map(expression).collect::<Vec<_>>().join(" "),
            problem: format!("error calling {name}: {problem}"),
        })?;
        self.charge(at, size(&value))?;
        Ok(value)
    }

    fn operand(&mut self, operand: &Operand, dot: &Value) -> Result<Value, ExecError> {
        let value = match &operand.term {
            Term::Dot => field(operand, dot)?.clone(),
            Term::Variable(name) => {
                let declared = self
                    .variables
                    .iter()
                    .rev()
                    .find(|(declared, _)| declared == name);
                let (_, value) = declared
                    .ok_or_else(|| exec_error(operand, format!("undefined variable: {name}")))?;
                field(operand, value)?.clone()
            }
            Term::Literal(value) => {
                self.charge(operand.at, size(value))?;
                return self.with_fields(operand, value.clone());
            }
            Term::Function(name) => {
                let value = match &**name {
                    "and" | "or" => return self.short_circuit(operand, &[], dot, None),
                    name => self.call(std::slice::from_ref(operand), name, &[])?,
                };
                return self.with_fields(operand, value);
            }
            Term::Pipe(pipe) => {
                let value = self.pipe(pipe, dot)?;
                return self.with_fields(operand, value);
            }
        };
        self.charge(operand.at, size(&value))?;
        Ok(value)
    }

    fn with_fields(&mut self, operand: &Operand, value: Value) -> Result<Value, ExecError> {
        match operand.fields.is_empty() {
            true => Ok(value),
            false => field(operand, &value).cloned(),
        }
    }

    fn charge(&mut self, at: usize, bytes: usize) -> Result<(), ExecError> {
        let left = self.budget.checked_sub(bytes + STEP_BYTES);
        self.budget = left.ok_or_else(|| ExecError {
            at,
            expression: "template".to_owned(),
            problem: format!("expansion exceeds {} MiB", BUDGET_BYTES >> 20),
        })?;
        Ok(())
    }
}

/// Evaluates an operand's field chain.
fn field<'a>(operand: &Operand, value: &'a Value) -> Result<&'a Value, ExecError> {
    let mut value = value;
    for (at, name) in &operand.fields {
        let found = match value {
            Value::Object(_, fields) => fields
                .iter()
                .find(|(field, _)| field == name)
                .map(|(_, value)| value),
            Value::Map(map) => map.get(name),
            _ => None,
        };
        value = found.ok_or_else(|| ExecError {
            at: *at,
            expression: expression(operand),
            problem: match value {
                Value::Map(_) => format!("map has no entry for key {}", quote(name)),
                other => format!("can't evaluate field {name} in type {}", other.type_name()),
            },
        })?;
    }
    Ok(value)
}

fn exec_error(operand: &Operand, problem: String) -> ExecError {
    ExecError {
        at: operand.at,
        expression: expression(operand),
        problem,
    }
}

/// Reconstructs an operand's approximate source text.
fn expression(operand: &Operand) -> String {
    let fields: String = operand
        .fields
        .iter()
        .map(|(_, name)| format!(".{name}"))
        .collect();
    match &operand.term {
        Term::Dot if fields.is_empty() => ".".to_owned(),
        Term::Dot => fields,
        Term::Variable(name) | Term::Function(name) => format!("{name}{fields}"),
        Term::Literal(Value::Text(text)) => quote(text),
        Term::Literal(value) => value.formatted(),
        Term::Pipe(_) => format!("(…){fields}"),
    }
}

/// Returns the size of a value in bytes.
fn size(value: &Value) -> usize {
    let map_size = |map: &BTreeMap<String, Value>| {
        map.iter()
            .map(|(key, value)| key.len() + size(value))
            .sum::<usize>()
    };
    match value {
        Value::Text(text) => text.len(),
        Value::Map(map) => map_size(map),
        Value::Object(_, fields) => fields.iter().map(|(_, value)| size(value)).sum(),
        Value::Nil | Value::Bool(_) | Value::Int(_) | Value::Float(_) => 8,
    }
}
