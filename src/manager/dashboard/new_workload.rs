//! Converts the create form to an API request and a shell command.
//!
//! **Invariant**: the command and the request are equivalent.

use api_compat::protocol::query::Query;
use flotilla_model::parse::{read_cpus, read_size};
use flotilla_model::resources::Memory;
use serde_json::{Value, json};

use crate::FormError;

/// Bounds the cost of the preview, which places every replica as the user types.
pub(super) const MAX_REPLICAS: u32 = 1000;

/// A service or container to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewWorkload {
    /// The name; empty to generate one.
    pub name: String,
    /// The image reference.
    pub image: String,
    /// The number of a service's replicas. `None` for a container.
    pub replicas: Option<u32>,
    /// True if the command has shell syntax, and so runs in `sh -c`.
    pub needs_shell: bool,
    command: Vec<String>,
    environment: Vec<String>,
    constraints: Vec<String>,
    /// Pairs of published and target ports.
    ports: Vec<(u16, u16)>,
    cpu_nanos: u64,
    memory_bytes: u64,
}

impl NewWorkload {
    /// Parses the form.
    pub fn read(form: &Query, is_service: bool) -> Result<Self, FormError> {
        let field = |name| Some(form.text(name).trim()).filter(|text| !text.is_empty());
        let ports = form
            .text("ports")
            .split([',', ' '])
            .filter(|text| !text.is_empty());
        let command = form.text("command").trim();
        let words = shlex::split(command).ok_or(FormError::UnclosedQuote)?;
        // Options are for the image's entrypoint.
        let needs_shell = !command.starts_with('-') && has_shell_syntax(command);
        Ok(Self {
            needs_shell,
            name: field("name").unwrap_or_default().to_owned(),
            image: field("image").ok_or(FormError::NoImage)?.to_owned(),
            replicas: is_service
                .then(|| field("replicas").map_or(Ok(1), replicas))
                .transpose()?,
            command: match needs_shell {
                true => ["sh", "-c", command].map(str::to_owned).into(),
                false => words,
            },
            environment: lines(form.text("environment")),
            constraints: lines(form.text("constraints")),
            ports: ports.map(port).collect::<Result<_, _>>()?,
            cpu_nanos: field("cpus").map_or(Ok(0), read_cpus).map_err(|source| {
                FormError::Amount {
                    label: "CPUs",
                    source,
                }
            })?,
            memory_bytes: field("memory").map_or(Ok(0), read_size).map_err(|source| {
                FormError::Amount {
                    label: "Memory",
                    source,
                }
            })? as u64,
        })
    }

    /// Returns the body for `POST /containers/create`. The restart policy enables rescheduling.
    pub fn container(&self) -> Value {
        let constraints = self
            .constraints
            .iter()
            .map(|text| format!("constraint:{text}"));
        let mut body = json!({
            "Image": self.image,
            "Env": self.environment.iter().cloned().chain(constraints).collect::<Value>(),
            "Cmd": (!self.command.is_empty()).then_some(&self.command),
            "HostConfig": {
                "RestartPolicy": {"Name": "unless-stopped"},
                "NanoCpus": self.cpu_nanos,
                "Memory": self.memory_bytes,
            },
        });
        // The ingress opens the ports of services, so they reserve no host ports.
        for (_, target) in self.ports.iter().filter(|_| self.replicas.is_none()) {
            body["ExposedPorts"][format!("{target}/tcp")] = json!({});
            body["HostConfig"]["PortBindings"][format!("{target}/tcp")] = self.bindings(*target);
        }
        body
    }

    fn bindings(&self, target: u16) -> Value {
        let ports = self.ports.iter().filter(|port| port.1 == target);
        ports
            .map(|port| json!({"HostPort": port.0.to_string()}))
            .collect()
    }

    /// Returns the body for `POST /services/create`.
    pub fn service(&self) -> Value {
        let port = |(published, target): &(u16, u16)| json!({"PublishedPort": published, "TargetPort": target});
        json!({
            "Name": self.name,
            "Mode": {"Replicated": {"Replicas": self.replicas}},
            "EndpointSpec": {"Ports": self.ports.iter().map(port).collect::<Value>()},
            "TaskTemplate": {
                "ContainerSpec": {"Image": self.image, "Args": self.command, "Env": self.environment},
                "Resources": {"Reservations": {"NanoCPUs": self.cpu_nanos, "MemoryBytes": self.memory_bytes}},
                "Placement": {"Constraints": self.constraints},
            },
        })
    }

    /// Returns the equivalent `docker` command.
    pub fn command_line(&self) -> String {
        let begin = match self.replicas {
            Some(replicas) => format!("docker service create --replicas {replicas}"),
            None => "docker run -d --restart unless-stopped".to_owned(),
        };
        let options = self
            .options()
            .into_iter()
            .flat_map(|(flag, value)| [flag.to_owned(), value]);
        let words = options
            .chain([self.image.clone()])
            .chain(self.command.clone());
        words.fold(begin, |line, word| {
            format!("{line} {}", shlex::try_quote(&word).unwrap_or_default())
        })
    }

    fn options(&self) -> Vec<(&'static str, String)> {
        let (cpus, memory, constraint, prefix) = match self.replicas {
            Some(_) => ("--reserve-cpu", "--reserve-memory", "--constraint", ""),
            None => ("--cpus", "--memory", "-e", "constraint:"),
        };
        let mut options =
            Vec::from_iter((!self.name.is_empty()).then(|| ("--name", self.name.clone())));
        options.extend(
            self.ports
                .iter()
                .map(|(published, target)| ("-p", format!("{published}:{target}"))),
        );
        options.extend(
            (self.cpu_nanos > 0).then(|| (cpus, (self.cpu_nanos as f64 / 1e9).to_string())),
        );
        options
            .extend((self.memory_bytes > 0).then(|| (memory, Memory(self.memory_bytes).exact())));
        options.extend(
            self.environment
                .iter()
                .map(|variable| ("-e", variable.clone())),
        );
        options.extend(
            self.constraints
                .iter()
                .map(|text| (constraint, format!("{prefix}{text}"))),
        );
        options
    }
}

/// Returns true if a shell would do more with the command than split it into words.
fn has_shell_syntax(command: &str) -> bool {
    let is_name = |text: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || it == '_')
    };
    let mut quote = None;
    let mut letters = command.chars();
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (Some('\''), _) => {}
            (_, '\\') => drop(letters.next()),
            (_, '$' | '`') | (None, ';' | '&' | '|' | '<' | '>' | '(' | ')' | '*' | '\n') => {
                return true;
            }
            (None, '\'' | '"') => quote = Some(letter),
            _ => {}
        }
    }
    command
        .split_once('=')
        .is_some_and(|(name, _)| is_name(name))
}

fn lines(text: &str) -> Vec<String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(str::to_owned).collect()
}

fn replicas(text: &str) -> Result<u32, FormError> {
    let number = text
        .parse()
        .ok()
        .filter(|number| (1..=MAX_REPLICAS).contains(number));
    number.ok_or_else(|| FormError::InitialReplicas(text.to_owned()))
}

fn port(text: &str) -> Result<(u16, u16), FormError> {
    let (published, target) = text.split_once(':').unwrap_or((text, text));
    let ports = published
        .trim()
        .parse()
        .ok()
        .zip(target.trim().parse().ok());
    ports.ok_or_else(|| FormError::Port(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_with_shell_syntax_runs_in_a_shell() {
        let command = |text: &str| {
            let mut form = Query::parse_lossy("image=busybox");
            form.set("command", text);
            NewWorkload::read(&form, true).unwrap().command
        };
        for text in [
            "echo hello; sleep 10",
            "a && b",
            "a | b",
            "a >f",
            "echo \"$HOME\"",
            "A=1 run",
            "ls *",
        ] {
            assert_eq!(command(text), ["sh", "-c", text]);
        }
        assert_eq!(command("sh -c 'a; echo $B'"), ["sh", "-c", "a; echo $B"]);
        assert_eq!(
            command(r#"nginx -g "daemon off;" \$x --a=b"#),
            ["nginx", "-g", "daemon off;", "$x", "--a=b"]
        );
    }

    fn check(form: &str, is_service: bool, expected: &str) {
        let read = NewWorkload::read(&Query::parse_lossy(form), is_service);
        assert_eq!(
            read.map_or_else(|why| why.to_string(), |new| new.command_line()),
            expected
        );
    }

    #[test]
    fn form_converts_to_a_command() {
        let form =
            "name=web&image=nginx&ports=8080:80&cpus=0.5&memory=1g&replicas=3&command=sh+-c+'a+b'";
        check(
            form,
            false,
            "docker run -d --restart unless-stopped --name web -p 8080:80 --cpus 0.5 --memory 1GiB nginx sh -c 'a b'",
        );
        check(
            form,
            true,
            "docker service create --replicas 3 --name web -p 8080:80 --reserve-cpu 0.5 --reserve-memory 1GiB nginx sh -c 'a b'",
        );
    }

    #[test]
    fn errors_name_the_invalid_field() {
        check("name=web", false, "Name an image, such as nginx");
        check("image=a&command='", false, "Command: a quote is not closed");
        check(
            "image=a&replicas=0",
            true,
            "Replicas: 0 is not a number from 1 to 1000",
        );
        check(
            "image=a&ports=99999",
            true,
            "Ports: 99999 must be PUBLISHED:TARGET, as in 8080:80",
        );
    }
}
