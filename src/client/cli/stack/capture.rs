//! The temporary socket against which `docker stack deploy` runs.
//!
//! **Invariant**: only reads reach the cluster. Changes are noted and acknowledged.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::{self, Lookup, Match, Operation};
use flotilla_model::Endpoint;
use flotilla_model::admin_api::{StackDeploy, StackService};
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::{Body, Connection, empty, full};
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::client::read_body;
use crate::connect::{Listener, Managers, error_response, local_path};
use crate::files::upload::successful_body;

/// Stands for the ID of an object that does not exist yet. The manager goes by names.
const PLACEHOLDER_ID: &str = "0000000000000000000000000";
/// The variables with which the docker CLI would connect in another way.
const CONNECTION_VARIABLES: [&str; 4] = [
    "DOCKER_CONTEXT",
    "DOCKER_TLS",
    "DOCKER_TLS_VERIFY",
    "DOCKER_CERT_PATH",
];

/// What the docker CLI has asked for.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The networks, secrets and configs to create first.
    pub(super) new: Vec<NewObject>,
    /// All other changes.
    pub(super) deploy: StackDeploy,
}

/// A create request of the Docker API.
#[derive(Debug)]
pub(super) struct NewObject {
    pub(super) kind: &'static str,
    pub(super) path: String,
    pub(super) spec: Value,
}

impl NewObject {
    pub(super) fn name(&self) -> &str {
        self.spec["Name"].as_str().unwrap_or_default()
    }
}

/// Runs the command, and returns the changes that it would have made.
pub(super) async fn changes(mut docker: Command, managers: &Managers) -> Result<Changes> {
    let directory = tempfile::tempdir()?;
    let socket = local_path(directory.path(), "docker");
    let listener = Listener::bind(&socket)
        .await
        .with_context(|| format!("cannot listen on {}", socket.display()))?;
    for variable in CONNECTION_VARIABLES {
        docker.env_remove(variable);
    }
    docker
        .env("DOCKER_HOST", Endpoint::Unix(socket).to_string())
        .kill_on_drop(true);
    let mut child = docker
        .spawn()
        .context("cannot run the docker CLI, which reads the stack's files")?;
    let noted = Arc::<Mutex<Changes>>::default();
    let status = loop {
        tokio::select! {
            biased;
            status = child.wait() => break status?,
            client = listener.accept() => spawn_detached(tracing::Span::none(), serve(client?, managers.clone(), Arc::clone(&noted))),
        }
    };
    ensure!(
        status.success(),
        "`docker stack deploy` has failed, and nothing was changed"
    );
    let mut changes = std::mem::take(&mut *noted.lock());
    // The CLI sends them in a random order.
    changes
        .deploy
        .services
        .sort_by_cached_key(|service| service.spec["Name"].to_string());
    changes
        .new
        .sort_by_cached_key(|object| (object.kind, object.name().to_owned()));
    changes
        .new
        .dedup_by(|one, other| (one.kind, one.name()) == (other.kind, other.name()));
    Ok(changes)
}

async fn serve(client: Connection, managers: Managers, noted: Arc<Mutex<Changes>>) {
    let service = hyper::service::service_fn(|request| async {
        let response = respond(request, &managers, &noted).await;
        Ok::<_, Infallible>(
            response
                .unwrap_or_else(|error| error_response(&ApiError::internal(format!("{error:#}")))),
        )
    });
    // The CLI reports a broken connection.
    let _ = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(client), service)
        .await;
}

async fn respond(
    request: Request<Incoming>,
    managers: &Managers,
    noted: &Mutex<Changes>,
) -> Result<Response<Body>> {
    let (parts, body) = request.into_parts();
    let Lookup::Found(route) = route::lookup(&parts.method, parts.uri.path(), parts.uri.query())
    else {
        return Ok(error_response(&ApiError::page_not_found()));
    };
    if !parts.method.is_safe() {
        let spec = serde_json::from_slice(&read_body(body).await?).unwrap_or_default();
        noted.lock().note(route, &parts, spec)?;
        return json_response(&json!({"ID": PLACEHOLDER_ID}));
    }
    let response = managers.send(Request::from_parts(parts, empty())).await?;
    let kind = match route.operation {
        Operation::SecretList => "secret",
        Operation::ConfigList => "config",
        _ => return Ok(response),
    };
    // The CLI looks up the IDs of those that it has just created.
    let mut all: Vec<Value> = serde_json::from_slice(&successful_body(response).await?)?;
    let noted = noted.lock();
    let new = noted.new.iter().filter(|object| object.kind == kind);
    all.extend(new.map(|object| json!({"ID": PLACEHOLDER_ID, "Spec": {"Name": object.name()}})));
    json_response(&all.into())
}

impl Changes {
    fn note(&mut self, route: Match, request: &http::request::Parts, spec: Value) -> Result<()> {
        let path = request.uri.path().to_owned();
        match route.operation {
            Operation::NetworkCreate => self.new.push(NewObject {
                kind: "network",
                path,
                spec,
            }),
            Operation::SecretCreate => self.new.push(NewObject {
                kind: "secret",
                path,
                spec,
            }),
            Operation::ConfigCreate => self.new.push(NewObject {
                kind: "config",
                path,
                spec,
            }),
            Operation::SecretUpdate => self.deploy.secrets.push(spec),
            Operation::ConfigUpdate => self.deploy.configs.push(spec),
            Operation::ServiceRemove => self.deploy.remove.push(route.name),
            Operation::ServiceCreate | Operation::ServiceUpdate => {
                let auth = request
                    .headers
                    .get("x-registry-auth")
                    .and_then(|value| value.to_str().ok());
                self.deploy.services.push(StackService {
                    spec,
                    registry_auth: auth.filter(|auth| !auth.is_empty()).map(str::to_owned),
                });
            }
            _ => bail!(
                "`flotilla stack deploy` does not expect the request {} {path}",
                request.method
            ),
        }
        Ok(())
    }
}

fn json_response(value: &Value) -> Result<Response<Body>> {
    Ok(Response::builder()
        .header(CONTENT_TYPE, "application/json")
        .body(full(value.to_string()))?)
}
