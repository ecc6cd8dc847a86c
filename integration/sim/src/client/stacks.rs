//! The requests of `flotilla stack deploy`.

use api_compat::extensions::labels::STACK;
use api_compat::swarm::file_spec::Kind;
use flotilla_model::admin_api::{RolloutPlan, StackDeploy, StackService};
use http::Method;
use serde_json::json;

use super::{Client, Reply, ServiceOptions};

/// The label that repeats the data of a secret or config, because no request returns that of a secret.
pub(crate) const DATA_LABEL: &str = "data";

/// The file of a stack, and the options of its deploy.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stack {
    pub(crate) name: String,
    /// The services, named without the stack's prefix.
    pub(crate) services: Vec<ServiceOptions>,
    /// The name and the Base64 data of each secret and config.
    pub(crate) files: Vec<(Kind, String, String)>,
    pub(crate) prunes: bool,
    pub(crate) is_dry_run: bool,
    pub(crate) timeout_seconds: Option<u32>,
}

impl Client {
    /// Plans or begins the deploy of a stack. It looks existing objects up in the committed state.
    pub(crate) async fn deploy_stack(&self, stack: &Stack) -> Result<RolloutPlan, Reply> {
        let mut request = StackDeploy {
            services: stack.services.iter().map(|it| stack.service(it)).collect(),
            dry_run: stack.is_dry_run,
            timeout_seconds: stack.timeout_seconds,
            ..StackDeploy::default()
        };
        let seen = self.world.seen();
        for (kind, name, data) in &stack.files {
            let labels = json!({STACK: stack.name, DATA_LABEL: data});
            let spec = json!({"Name": name, "Labels": labels, "Data": data});
            match (seen.file_named(*kind, name), kind) {
                (Some(_), Kind::Secret) => request.secrets.push(spec),
                (Some(_), Kind::Config) => request.configs.push(spec),
                (None, _) if stack.is_dry_run => {}
                (None, _) => {
                    let target = format!("/{kind}s/create");
                    let response = self.send(Method::POST, &target, spec).await;
                    if !response.is(201) {
                        return Err(response);
                    }
                }
            }
        }
        if stack.prunes {
            let existing = seen.services_by_name_prefix(format!("{}_", stack.name));
            let is_wanted = |name: &str| request.services.iter().any(|it| it.spec["Name"] == name);
            let obsolete = existing.filter(|service| !is_wanted(&service.name));
            request.remove = obsolete.map(|service| service.id.to_string()).collect();
        }
        self.request_rollout(&format!("{}/deploy", stack.name), json!(request))
            .await
    }
}

impl Stack {
    fn service(&self, options: &ServiceOptions) -> StackService {
        let options = ServiceOptions {
            name: format!("{}_{}", self.name, options.name),
            stack: Some(self.name.clone()),
            ..options.clone()
        };
        StackService {
            spec: options.body(&self.name),
            registry_auth: None,
        }
    }
}
