//! Service requests, and the parsing of service and task lists.

use std::time::Duration;

use api_compat::extensions::labels::{EXCLUSIVE, PRE_DEPLOY, SCHEDULE, STACK};
use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::service_spec::ServiceSpec;
use fake_engine::checker::Action;
use fake_engine::checker::services::{MARK, Service, ServiceAction, ServiceListing, Task};
use flotilla_runtime::clock;
use http::{Method, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Client, Reply, nanos, release_variable};
use crate::isolation::limits::is_barred;

/// Swarm mode's default task history limit per slot.
const DEFAULT_HISTORY_LIMIT: u64 = 5;

/// The options of a service create or update.
#[derive(Debug, Clone)]
pub(crate) struct ServiceOptions {
    pub(crate) name: String,
    pub(crate) kind: ServiceMode,
    pub(crate) image: String,
    /// The run time of each task.
    pub(crate) seconds: f64,
    /// True if the tasks exit with an error.
    pub(crate) fails: bool,
    /// Whether their health check passes, if they have one.
    pub(crate) healthy: Option<bool>,
    pub(crate) cpus: f64,
    /// The host-mode port that each task publishes.
    pub(crate) port: Option<u16>,
    pub(crate) networks: Vec<String>,
    /// `any`, `on-failure` or `none`.
    pub(crate) restart: String,
    pub(crate) restart_delay: Duration,
    /// The maximum number of restart attempts; 0 is unlimited.
    pub(crate) attempts: u64,
    /// `stop-first` or `start-first`.
    pub(crate) order: String,
    pub(crate) parallelism: u64,
    pub(crate) delay: Duration,
    /// `pause`, `continue` or `rollback`.
    pub(crate) on_failure: String,
    /// The interval of a scheduled job, in minutes.
    pub(crate) every: Option<u8>,
    /// A slot never runs two tasks at once.
    pub(crate) exclusive: bool,
    /// The ingress port that it publishes.
    pub(crate) ingress: Option<u16>,
    /// The stack that it belongs to.
    pub(crate) stack: Option<String>,
    /// The release that its tasks print.
    pub(crate) release: Option<u64>,
    /// The names of its secrets and configs. Only the deploy of a stack resolves them.
    pub(crate) files: Vec<(Kind, String)>,
    /// Further labels.
    pub(crate) labels: Vec<(String, String)>,
}

/// The mode of a service.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ServiceMode {
    Replicas(u64),
    Global,
    /// A replicated job: maximum concurrency and total completions.
    Job(u64, u64),
    GlobalJob,
}

impl ServiceOptions {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind: ServiceMode::Replicas(1),
            image: "busybox".to_owned(),
            seconds: 1000.0,
            fails: false,
            healthy: None,
            cpus: 0.0,
            port: None,
            networks: Vec::new(),
            restart: "any".to_owned(),
            restart_delay: Duration::from_secs(1),
            attempts: 0,
            order: "stop-first".to_owned(),
            parallelism: 1,
            delay: Duration::ZERO,
            on_failure: "pause".to_owned(),
            every: None,
            exclusive: false,
            ingress: None,
            stack: None,
            release: None,
            files: Vec::new(),
            labels: Vec::new(),
        }
    }

    /// Returns the request body. `mark` identifies this spec.
    pub(super) fn body(&self, mark: &str) -> Value {
        let mode = match self.kind {
            ServiceMode::Replicas(replicas) => json!({"Replicated": {"Replicas": replicas}}),
            ServiceMode::Global => json!({"Global": {}}),
            ServiceMode::Job(at_once, total) => {
                json!({"ReplicatedJob": {"MaxConcurrent": at_once, "TotalCompletions": total}})
            }
            ServiceMode::GlobalJob => json!({"GlobalJob": {}}),
        };
        let program = if self.fails { "fail" } else { "sleep" };
        let ports = self.port.iter().map(|port| {
            let protocol = "tcp";
            let mode = "host";
            json!({"Protocol": protocol, "TargetPort": 80, "PublishedPort": port, "PublishMode": mode})
        });
        let ingress = self.ingress.iter();
        let ports =
            ports.chain(ingress.map(|port| json!({"TargetPort": 80, "PublishedPort": port})));
        let networks = self.networks.iter().map(|name| json!({ "Target": name }));
        let change = json!({
            "Parallelism": self.parallelism,
            "Delay": duration_nanos(self.delay),
            "FailureAction": self.on_failure,
            "Monitor": duration_nanos(Duration::from_secs(2)),
            "Order": self.order,
        });
        let mut back = change.clone();
        if self.on_failure == "rollback" {
            back["FailureAction"] = json!("pause");
        }
        let mut body = json!({
            "Name": self.name,
            "Labels": {MARK: mark},
            "Mode": mode,
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": self.image,
                    "Args": [program, self.seconds.to_string()],
                },
                "Resources": {"Reservations": {"NanoCPUs": nanos(self.cpus)}},
                "RestartPolicy": {
                    "Condition": self.restart,
                    "Delay": duration_nanos(self.restart_delay),
                    "MaxAttempts": self.attempts,
                },
                "Networks": networks.collect::<Vec<_>>(),
            },
            "EndpointSpec": {"Ports": ports.collect::<Vec<_>>()},
        });
        if let Some(minutes) = self.every {
            body["Labels"][SCHEDULE] = json!(format!("*/{minutes} * * * *"));
        }
        if self.exclusive {
            body["Labels"][EXCLUSIVE] = json!("true");
        }
        if let Some(healthy) = self.healthy {
            body["TaskTemplate"]["ContainerSpec"]["Healthcheck"] = json!({
                "Test": ["CMD", healthy.to_string()],
                "Interval": duration_nanos(Duration::from_secs(1)),
            });
        }
        if !matches!(self.kind, ServiceMode::Job(..) | ServiceMode::GlobalJob) {
            body["UpdateConfig"] = change;
            body["RollbackConfig"] = back;
        }
        for (name, value) in &self.labels {
            body["Labels"][name] = json!(value);
        }
        if let Some(stack) = &self.stack {
            body["Labels"][STACK] = json!(stack);
            body["TaskTemplate"]["ContainerSpec"]["Labels"] = json!({ STACK: stack });
        }
        let container = &mut body["TaskTemplate"]["ContainerSpec"];
        if let Some(release) = self.release {
            container["Env"] = json!([release_variable(release)]);
        }
        for (kind, field) in [(Kind::Secret, "Secret"), (Kind::Config, "Config")] {
            let names = self.files.iter().filter(|(of, _)| *of == kind);
            let references = Vec::from_iter(names.map(|(_, name)| {
                let file = json!({"Name": name, "UID": "0", "GID": "0", "Mode": 0o444});
                json!({format!("{field}Name"): name, "File": file})
            }));
            if !references.is_empty() {
                container[format!("{field}s")] = references.into();
            }
        }
        body
    }

    /// Gives the service a pre-deploy command that runs `sleep` or `fail` for some seconds.
    pub(crate) fn set_pre_deploy(&mut self, program: &str, seconds: &str) {
        let command = json!([program, seconds]).to_string();
        self.labels.push((PRE_DEPLOY.to_owned(), command));
    }
}

fn duration_nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl Client {
    /// Enables swarm mode with the given task history limit.
    pub(crate) async fn init_swarm(&self, history: u64) -> Reply {
        let body = json!({"Spec": {"Orchestration": {"TaskHistoryRetentionLimit": history}}});
        self.act(
            Action::Other,
            "swarm init",
            Method::POST,
            "/swarm/init",
            body,
        )
        .await
    }

    /// Leaves swarm mode, which removes all services.
    pub(crate) async fn leave_swarm(&self) -> Reply {
        let action = Action::Service(ServiceAction::Leave);
        let target = "/swarm/leave?force=1";
        self.act(action, "swarm leave", Method::POST, target, Value::Null)
            .await
    }

    /// Creates a service.
    pub(crate) async fn create_service(&self, options: &ServiceOptions) -> Reply {
        let mark = self.mark();
        let what = format!("service create {}", options.name);
        let body = options.body(&mark);
        let action = Action::Service(ServiceAction::Create { mark });
        self.act(action, &what, Method::POST, "/services/create", body)
            .await
    }

    /// Updates a service by name. Returns `None` if it is not found.
    pub(crate) async fn update_service(&self, options: &ServiceOptions) -> Option<Reply> {
        let known = self.find_service(&options.name).await?;
        let mark = self.mark();
        let what = format!("update {}", options.name);
        let body = options.body(&mark);
        Some(self.change_service(&what, &known, mark, body).await)
    }

    /// Changes how many tasks a replicated service has, as `docker service scale` does.
    pub(crate) async fn scale_service(&self, name: &str, replicas: u64) -> Option<Reply> {
        let known = self.find_service(name).await?;
        let mark = self.mark();
        let mut body = known["Spec"].clone();
        body["Mode"].get("Replicated")?;
        body["Mode"] = json!({"Replicated": {"Replicas": replicas}});
        body["Labels"][MARK] = json!(mark);
        let what = format!("scale {name} {replicas}");
        Some(self.change_service(&what, &known, mark, body).await)
    }

    /// Creates a service from a complete spec.
    pub(crate) async fn create_service_from(&self, mut body: Value) -> Reply {
        let mark = self.mark();
        let what = format!("service create {}", text(&body["Name"]));
        body["Labels"][MARK] = json!(mark);
        let action = Action::Service(ServiceAction::Create { mark });
        self.act(action, &what, Method::POST, "/services/create", body)
            .await
    }

    async fn change_service(&self, what: &str, known: &Value, mark: String, body: Value) -> Reply {
        let id = text(&known["ID"]);
        let what = format!("service {what}");
        let version = &known["Version"]["Index"];
        let target = format!("/services/{id}/update?version={version}");
        let action = Action::Service(ServiceAction::Update { service: id, mark });
        self.act(action, &what, Method::POST, &target, body).await
    }

    /// Rolls a service back to its previous spec.
    pub(crate) async fn roll_back_service(&self, name: &str) -> Option<Reply> {
        let known = self.find_service(name).await?;
        let service = text(&known["ID"]);
        let version = &known["Version"]["Index"];
        let target = format!("/services/{service}/update?version={version}&rollback=previous");
        let action = Action::Service(ServiceAction::Rollback { service });
        let what = format!("service rollback {name}");
        let body = known["Spec"].clone();
        Some(self.act(action, &what, Method::POST, &target, body).await)
    }

    /// Resolves a service name and removes the service by ID. Returns `None` if it is not found.
    pub(crate) async fn remove_service(&self, name: &str) -> Option<Reply> {
        let service = text(&self.find_service(name).await?["ID"]);
        let target = format!("/services/{service}");
        let action = Action::Service(ServiceAction::Remove { service });
        let what = format!("service rm {name}");
        let removed = self.act(action, &what, Method::DELETE, &target, Value::Null);
        Some(removed.await)
    }

    /// Inspects a service by name.
    pub(crate) async fn find_service(&self, name: &str) -> Option<Value> {
        // A name such as `db` can also be the prefix of another service's ID.
        let found = self.read(&format!("/services/{name}")).await;
        found.filter(|it| it["Spec"]["Name"] == name)
    }

    /// Lists all services and tasks. Returns `None` on failure, and empty lists if swarm mode is off.
    pub(crate) async fn services(&self) -> Option<ServiceListing> {
        let Some(swarm) = self.read("/swarm").await else {
            let response = self.send(Method::GET, "/swarm", Value::Null).await;
            return response.is(503).then(ServiceListing::default);
        };
        let kept = &swarm["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"];
        let object = self.read("/services?status=1").await?;
        let object = object.as_array()?;
        let services = object.iter().filter_map(read_service);
        let services: Vec<_> = services.collect();
        let global = services.iter().filter(|one| one.spec.mode.is_global());
        let global: Vec<_> = global.map(|one| one.id.clone()).collect();
        let tasks = self.read("/tasks").await?;
        let current = "/tasks?filters=%7B%22_up-to-date%22%3A%5B%22true%22%5D%7D";
        let current = self.read(current).await?;
        let current = current.as_array()?.iter();
        let current = current.filter(|task| is_of_latest_run(task, object));
        let current = current.map(|task| text(&task["ID"]));
        let current: Vec<_> = current.collect();
        let seen = self.world.seen();
        let node = |id: &str| {
            let node = id.parse().ok().and_then(|id| seen.node(id));
            node.map_or_else(String::new, |node| node.name.to_string())
        };
        let read = |task| read_task(task, &current, &global, &node);
        let mut tasks: Vec<_> = tasks.as_array()?.iter().filter_map(read).collect();
        let known = |task: &Task| seen.task(task.service.parse().ok()?, task.id.parse().ok()?);
        // The API shows no ports of a pending task.
        for task in &mut tasks {
            let spec = known(task).and_then(|known| ServiceSpec::parse(seen.spec_of(known)?).ok());
            let team = known(task).and_then(|known| seen.service(known.service)?.team.as_ref());
            task.is_barred = spec
                .as_ref()
                .is_some_and(|spec| is_barred(&seen, team, spec));
            task.restart = spec.as_ref().map(|spec| spec.task.restart.clone());
            task.ports = spec.map(|spec| spec.ports).unwrap_or_default();
        }
        // Simulated time does not pass during a commit, so a task and its successor can have the same age.
        let number = |task: &Task| known(task).map(|known| known.number);
        tasks.sort_by_cached_key(|task| (std::cmp::Reverse(task.age), number(task)));
        Some(ServiceListing {
            services,
            tasks,
            history: usize::try_from(kept.as_u64().unwrap_or(DEFAULT_HISTORY_LIMIT)).ok()?,
        })
    }

    async fn read(&self, target: &str) -> Option<Value> {
        match self.send(Method::GET, target, Value::Null).await {
            Reply::Received(StatusCode::OK, body) => serde_json::from_slice(&body).ok(),
            _ => None,
        }
    }

    /// Returns a unique marker for a spec.
    fn mark(&self) -> String {
        format!("{}-{}", self.name, self.world.steps.taken())
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns false for a task of an earlier job iteration, which can have the current spec after a rollback.
fn is_of_latest_run(task: &Value, services: &[Value]) -> bool {
    let run = |iteration: &Value| iteration["Index"].as_u64().unwrap_or_default();
    let mut own = services.iter().filter(|one| one["ID"] == task["ServiceID"]);
    own.all(|service| run(&service["JobStatus"]["JobIteration"]) == run(&task["JobIteration"]))
}

fn read_service(object: &Value) -> Option<Service> {
    let update = &object["UpdateStatus"];
    Some(Service {
        id: text(&object["ID"]),
        spec: ServiceSpec::parse(&object["Spec"].to_string()).ok()?,
        update: text(&update["State"]),
        is_cancelled: update["State"] == "paused" && update["StartedAt"].is_null(),
    })
}

/// Parses a task. The API omits the slot of a job's first task, which is 0.
fn read_task(
    object: &Value,
    current: &[String],
    global: &[String],
    node: &dyn Fn(&str) -> String,
) -> Option<Task> {
    let since = |at: &Value| {
        let at: Timestamp = at.as_str()?.parse().ok()?;
        Duration::try_from(clock::now().duration_since(at)).ok()
    };
    let id = text(&object["ID"]);
    let service = text(&object["ServiceID"]);
    let reserved = &object["Spec"]["Resources"]["Reservations"];
    Some(Task {
        is_current: current.contains(&id),
        cpu_nanos: reserved["NanoCPUs"].as_u64().unwrap_or_default(),
        ports: Vec::new(),
        restart: None,
        is_barred: false,
        id,
        slot: match global.contains(&service) {
            true => text(&object["NodeID"]),
            false => object["Slot"].as_u64().unwrap_or_default().to_string(),
        },
        service,
        node: node(&text(&object["NodeID"])),
        desired: object["DesiredState"].as_str()?.parse().ok()?,
        state: object["Status"]["State"].as_str()?.parse().ok()?,
        error: text(&object["Status"]["Err"]),
        idle: since(&object["UpdatedAt"])?,
        age: since(&object["CreatedAt"])?,
    })
}
