//! `flotilla plan …`: dry runs.

use std::collections::BTreeMap;
use std::io::{self, Write};

use clap::{ArgGroup, Args};
use flotilla_model::admin_api::{PLAN, Plan, PlanRequest, VOLUMES};
use flotilla_model::parse::{read_cpus, read_size};

use crate::address::Target;
use crate::command::{Error, with_client};
use crate::keywords::one_of;
use crate::plan_text::{copies, text};

/// The arguments of `flotilla plan`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
#[command(group = ArgGroup::new("what").required(true).multiple(true))]
pub struct PlanCommand {
    /// Number of containers
    #[arg(long, group = "what", value_name = "COUNT")]
    count: Option<u32>,

    /// CPUs per container
    #[arg(long, group = "what", value_name = "NUMBER", value_parser = read_cpus)]
    cpus: Option<u64>,

    /// Memory per container, such as 512m or 2g
    #[arg(short, long, group = "what", value_name = "SIZE", value_parser = read_size)]
    memory: Option<usize>,

    /// GPUs per container, or `all` for all of a node's GPUs
    #[arg(long, group = "what", value_name = "NUMBER", value_parser = read_gpus)]
    gpus: Option<i64>,

    /// Container image [default: assume that every node has the image]
    #[arg(long, group = "what")]
    image: Option<String>,

    /// Constraint, as in zone==b (repeatable)
    #[arg(long = "constraint", group = "what", value_name = "EXPRESSION")]
    constraints: Vec<String>,

    /// Affinity, as in container!=web (repeatable)
    #[arg(long = "affinity", group = "what", value_name = "EXPRESSION")]
    affinities: Vec<String>,

    /// Label (repeatable)
    #[arg(short, long = "label", group = "what", value_name = "KEY=VALUE")]
    labels: Vec<String>,

    /// Placement strategy [default: the cluster's]
    #[arg(long, group = "what", value_name = "MODE", ignore_case = true, value_parser = one_of(["spread", "binpack", "random"]))]
    strategy: Option<String>,

    /// Simulate losing this node, and show which of its containers could run elsewhere
    #[arg(long, group = "what", value_name = "NODE")]
    lose: Option<String>,

    #[command(flatten)]
    target: Target,

    /// Output format
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = one_of(["text", "json"]))]
    format: Option<String>,
}

const EXAMPLES: &str = "\
Examples:
  Place ten more containers:
    flotilla plan --count 10 --memory 2g --cpus 0.5 --constraint zone==b

  Simulate losing host1:
    flotilla plan --lose host1

  Combine both:
    flotilla plan --count 10 --memory 2g --lose host1";

impl PlanCommand {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let count = self.count.unwrap_or(1);
        let request = self.request();
        with_client(&self.target, async |client| {
            let plan: Plan = client.post(PLAN, &request).await?;
            if self.format.as_deref() == Some("json") {
                let json = serde_json::to_string_pretty(&plan).map_err(io::Error::from)?;
                writeln!(out, "{json}")?;
            } else {
                write!(out, "{}", text(&plan, count))?;
                if let Some(loss) = &plan.loss {
                    let volumes: Vec<_> = client.get(VOLUMES).await?;
                    write!(out, "{}", copies(&loss.node, &volumes))?;
                }
            }
            Ok(())
        })
    }

    fn request(&self) -> PlanRequest {
        let is_loss_only = self.count.is_none()
            && self.cpus.is_none()
            && self.memory.is_none()
            && self.gpus.is_none()
            && self.image.is_none()
            && self.strategy.is_none()
            && self.constraints.is_empty()
            && self.affinities.is_empty()
            && self.labels.is_empty();
        PlanRequest {
            create: (!is_loss_only).then(|| self.create()),
            count: self.count,
            lose: self.lose.clone(),
            with_volumes: false,
            drain: false,
        }
    }

    /// Builds a container create body from the options.
    fn create(&self) -> serde_json::Value {
        let mut labels: BTreeMap<String, String> = self
            .labels
            .iter()
            .map(|label| label.split_once('=').unwrap_or((label, "")))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        if let Some(strategy) = &self.strategy {
            labels.insert("com.flotilla.strategy".to_owned(), strategy.clone());
        }
        let constraints = self.constraints.iter().map(|it| format!("constraint:{it}"));
        let affinities = self.affinities.iter().map(|it| format!("affinity:{it}"));
        serde_json::json!({
            "Image": self.image.as_deref().unwrap_or_default(),
            "Env": constraints.chain(affinities).collect::<Vec<_>>(),
            "Labels": labels,
            "HostConfig": {
                "NanoCpus": self.cpus.unwrap_or_default(),
                "Memory": self.memory.unwrap_or_default(),
                "DeviceRequests": self.gpus.map(|count| {
                    serde_json::json!([{"Count": count, "Capabilities": [["gpu"]]}])
                }),
            },
        })
    }
}

/// An invalid value of `--gpus`.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` must be a number of GPUs, 1 or more, or all")]
struct BadGpuCount(String);

/// Parses a number of GPUs as `docker run --gpus` does. A negative number means all.
fn read_gpus(text: &str) -> Result<i64, BadGpuCount> {
    if api_compat::extensions::values::is_keyword(text, "all") {
        return Ok(-1);
    }
    let count = text.parse::<u32>().ok().filter(|count| *count > 0);
    count
        .map(i64::from)
        .ok_or_else(|| BadGpuCount(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_cpus_are_read() {
        let check = |text: &str, expected: Option<u64>| {
            assert_eq!(read_cpus(text).ok(), expected, "{text}");
        };
        check("2", Some(2_000_000_000));
        check("0.5", Some(500_000_000));
        check(".25", Some(250_000_000));
        check("1.000000001", Some(1_000_000_001));
        check("1.0000000001", None);
        check("", None);
        check(".", None);
        check("-1", None);
        check("1e3", None);
        check("99999999999999", None);
    }

    #[test]
    fn numbers_of_gpus_are_read() {
        let read = |text: &str| read_gpus(text).ok();
        assert_eq!(
            [read("2"), read("all"), read("0"), read("-1"), read("x")],
            [Some(2), Some(-1), None, None, None]
        );
    }
}
