//! `k8s validate` and `k8s create-secret`, which the Helm chart's hooks run.

use anyhow::Context as _;
use chancery_admin_client::Host;
use chancery_commands::{K8sCreateSecret, K8sValidate};
use chancery_kubernetes::{ApiServer, Error, Resource};
use chancery_server_config::{Config, Overrides};
use serde_json::{Value, json};

/// The status of a request to create an object that exists.
const CONFLICT: u16 = 409;

/// Checks the file alone, because a hook has neither the servers' volumes nor their secrets.
pub(super) fn validate(verb: &K8sValidate, host: &mut Host<'_>) -> anyhow::Result<()> {
    let overrides = Overrides {
        skips_enrolment: true,
        ..Overrides::default()
    };
    Config::load_with(&verb.config, &overrides, Some(host.variable))?;
    host.out("The configuration is valid.\n")?;
    Ok(())
}

/// Never reads or changes a Secret, so it needs only the permission to create one.
pub(super) fn create_secret(verb: &K8sCreateSecret, host: &mut Host<'_>) -> anyhow::Result<()> {
    let shown = &verb.secret;
    let (namespace, name) = shown
        .split_once('/')
        .context("name the Secret as NAMESPACE/NAME")?;
    let path = Resource::v1("", "secrets").collection(Some(namespace))?;
    let secret = json!({
        "metadata": {"name": name},
        "stringData": {"cluster-secret": hex::encode(chancery_base::environment::random::<32>())},
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let api = ApiServer::new(None);
    let report = match runtime.block_on(api.post::<Value>(&path, &secret)) {
        Ok(_) => format!("Created the Secret {shown}.\n"),
        Err(Error::Status { code: CONFLICT, .. }) => format!("The Secret {shown} exists.\n"),
        Err(error) => return Err(error).context(format!("cannot create the Secret {shown}")),
    };
    host.out(&report)?;
    Ok(())
}
