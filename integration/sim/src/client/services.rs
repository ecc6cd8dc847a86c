//! Service requests, and the parsing of service and task lists.

use std::time::Duration;

use api_compat::labels::{EXCLUSIVE, SCHEDULE};
use api_compat::swarm::service_spec::ServiceSpec;
use fake_engine::checker::Action;
use fake_engine::checker::services::{Asked, Listed, MARK, Service, Task};
use flotilla_runtime::clock;
use http::{Method, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Answer, Client, nanos};

/// Swarm mode's default task history limit per slot.
const HISTORY: u64 = 5;

/// The options of a service create or update.
#[derive(Debug, Clone)]
pub(crate) struct ServiceWanted {
    pub(crate) name: String,
    pub(crate) kind: Kind,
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
}

/// The mode of a service.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Replicas(u64),
    Global,
    /// A replicated job: maximum concurrency and total completions.
    Job(u64, u64),
    GlobalJob,
}

impl ServiceWanted {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind: Kind::Replicas(1),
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
        }
    }

    /// Returns the request body. `mark` identifies this spec.
    fn body(&self, mark: &str) -> Value {
        let mode = match self.kind {
            Kind::Replicas(replicas) => json!({"Replicated": {"Replicas": replicas}}),
            Kind::Global => json!({"Global": {}}),
            Kind::Job(at_once, total) => {
                json!({"ReplicatedJob": {"MaxConcurrent": at_once, "TotalCompletions": total}})
            }
            Kind::GlobalJob => json!({"GlobalJob": {}}),
        };
        let program = if self.fails { "fail" } else { "sleep" };
        let ports = self.port.iter().map(|port| {
            let (protocol, mode) = ("tcp", "host");
            json!({"Protocol": protocol, "TargetPort": 80, "PublishedPort": port, "PublishMode": mode})
        });
        let networks = self.networks.iter().map(|name| json!({ "Target": name }));
        let change = json!({
            "Parallelism": self.parallelism,
            "Delay": whole(self.delay),
            "FailureAction": self.on_failure,
            "Monitor": whole(Duration::from_secs(2)),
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
                    "Delay": whole(self.restart_delay),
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
                "Interval": whole(Duration::from_secs(1)),
            });
        }
        if !matches!(self.kind, Kind::Job(..) | Kind::GlobalJob) {
            body["UpdateConfig"] = change;
            body["RollbackConfig"] = back;
        }
        body
    }
}

fn whole(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl Client {
    /// Enables swarm mode with the given task history limit.
    pub(crate) async fn init_swarm(&self, history: u64) -> Answer {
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
    pub(crate) async fn leave_swarm(&self) -> Answer {
        let action = Action::Service(Asked::Leave);
        let target = "/swarm/leave?force=1";
        self.act(action, "swarm leave", Method::POST, target, Value::Null)
            .await
    }

    /// Creates a service.
    pub(crate) async fn create_service(&self, wanted: &ServiceWanted) -> Answer {
        let (mark, what) = (self.mark(), format!("service create {}", wanted.name));
        let body = wanted.body(&mark);
        let action = Action::Service(Asked::Create { mark });
        self.act(action, &what, Method::POST, "/services/create", body)
            .await
    }

    /// Updates a service by name. Returns `None` if it is not found.
    pub(crate) async fn update_service(&self, wanted: &ServiceWanted) -> Option<Answer> {
        let known = self.find_service(&wanted.name).await?;
        let (mark, what) = (self.mark(), format!("update {}", wanted.name));
        let body = wanted.body(&mark);
        Some(self.change_service(&what, &known, mark, body).await)
    }

    /// Changes how many tasks a replicated service has, as `docker service scale` does.
    pub(crate) async fn scale_service(&self, name: &str, replicas: u64) -> Option<Answer> {
        let known = self.find_service(name).await?;
        let (mark, mut body) = (self.mark(), known["Spec"].clone());
        body["Mode"].get("Replicated")?;
        body["Mode"] = json!({"Replicated": {"Replicas": replicas}});
        body["Labels"][MARK] = json!(mark);
        let what = format!("scale {name} {replicas}");
        Some(self.change_service(&what, &known, mark, body).await)
    }

    async fn change_service(&self, what: &str, known: &Value, mark: String, body: Value) -> Answer {
        let (id, what) = (text(&known["ID"]), format!("service {what}"));
        let version = &known["Version"]["Index"];
        let target = format!("/services/{id}/update?version={version}");
        let action = Action::Service(Asked::Update { service: id, mark });
        self.act(action, &what, Method::POST, &target, body).await
    }

    /// Rolls a service back to its previous spec.
    pub(crate) async fn roll_back_service(&self, name: &str) -> Option<Answer> {
        let known = self.find_service(name).await?;
        let (service, version) = (text(&known["ID"]), &known["Version"]["Index"]);
        let target = format!("/services/{service}/update?version={version}&rollback=previous");
        let action = Action::Service(Asked::Rollback { service });
        let what = format!("service rollback {name}");
        let body = known["Spec"].clone();
        Some(self.act(action, &what, Method::POST, &target, body).await)
    }

    /// Resolves a service name and removes the service by ID. Returns `None` if it is not found.
    pub(crate) async fn remove_service(&self, name: &str) -> Option<Answer> {
        let service = text(&self.find_service(name).await?["ID"]);
        let target = format!("/services/{service}");
        let action = Action::Service(Asked::Remove { service });
        let what = format!("service rm {name}");
        let removed = self.act(action, &what, Method::DELETE, &target, Value::Null);
        Some(removed.await)
    }

    /// Inspects a service by name.
    pub(crate) async fn find_service(&self, name: &str) -> Option<Value> {
        self.read(&format!("/services/{name}")).await
    }

    /// Lists all services and tasks. Returns `None` on failure, and empty lists if swarm mode is off.
    pub(crate) async fn services(&self) -> Option<Listed> {
        let Some(swarm) = self.read("/swarm").await else {
            let answer = self.ask(Method::GET, "/swarm", Value::Null).await;
            return answer.is(503).then(Listed::default);
        };
        let kept = &swarm["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"];
        let shown = self.read("/services?status=1").await?;
        let shown = shown.as_array()?;
        let services = shown.iter().filter_map(read_service);
        let services: Vec<_> = services.collect();
        let global = services.iter().filter(|one| one.spec.mode.is_global());
        let global: Vec<_> = global.map(|one| one.id.clone()).collect();
        let tasks = self.read("/tasks").await?;
        let current = "/tasks?filters=%7B%22_up-to-date%22%3A%5B%22true%22%5D%7D";
        let current = self.read(current).await?;
        let current = current.as_array()?.iter();
        let current = current.filter(|task| is_of_latest_run(task, shown));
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
            task.ports = spec.map(|spec| spec.ports).unwrap_or_default();
        }
        // Simulated time does not pass during a commit, so a task and its successor can have the same age.
        let number = |task: &Task| known(task).map(|known| known.number);
        tasks.sort_by_cached_key(|task| (std::cmp::Reverse(task.age), number(task)));
        Some(Listed {
            services,
            tasks,
            history: usize::try_from(kept.as_u64().unwrap_or(HISTORY)).ok()?,
        })
    }

    async fn read(&self, target: &str) -> Option<Value> {
        match self.ask(Method::GET, target, Value::Null).await {
            Answer::Given(StatusCode::OK, body) => serde_json::from_slice(&body).ok(),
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

fn read_service(shown: &Value) -> Option<Service> {
    Some(Service {
        id: text(&shown["ID"]),
        spec: ServiceSpec::parse(&shown["Spec"].to_string()).ok()?,
        update: text(&shown["UpdateStatus"]["State"]),
    })
}

/// Parses a task. The API omits the slot of a job's first task, which is 0.
fn read_task(
    shown: &Value,
    current: &[String],
    global: &[String],
    node: &dyn Fn(&str) -> String,
) -> Option<Task> {
    let since = |at: &Value| {
        let at: Timestamp = at.as_str()?.parse().ok()?;
        Duration::try_from(clock::now().duration_since(at)).ok()
    };
    let (id, service) = (text(&shown["ID"]), text(&shown["ServiceID"]));
    let reserved = &shown["Spec"]["Resources"]["Reservations"];
    Some(Task {
        is_current: current.contains(&id),
        cpu_nanos: reserved["NanoCPUs"].as_u64().unwrap_or_default(),
        ports: Vec::new(),
        id,
        place: match global.contains(&service) {
            true => text(&shown["NodeID"]),
            false => shown["Slot"].as_u64().unwrap_or_default().to_string(),
        },
        service,
        node: node(&text(&shown["NodeID"])),
        desired: shown["DesiredState"].as_str()?.parse().ok()?,
        state: shown["Status"]["State"].as_str()?.parse().ok()?,
        error: text(&shown["Status"]["Err"]),
        idle: since(&shown["UpdatedAt"])?,
        age: since(&shown["CreatedAt"])?,
    })
}
