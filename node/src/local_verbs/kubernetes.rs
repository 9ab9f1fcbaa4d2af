//! `k8s validate` and `k8s create-secret`, which the Helm chart's hooks run.

use anyhow::Context as _;
use chancery_admin_client::Host;
use chancery_commands::{K8sCreateSecret, K8sValidate};
use chancery_kubernetes::{ApiServer, Error, Resource};
use chancery_server_config::{Config, Overrides};
use serde_json::{Value, json};

use crate::app::SEALED_KEYS;

/// The status of a request to create an object that exists.
const CONFLICT: u16 = 409;
const NOT_FOUND: u16 = 404;

/// Checks the file alone, because a hook has neither the servers' volumes nor their secrets.
pub(super) fn validate(verb: &K8sValidate, host: &mut Host<'_>) -> anyhow::Result<()> {
    if let Some(name) = verb
        .optional_variables
        .iter()
        .find(|name| (host.variable)(name).is_none())
    {
        return Ok(host.out(&format!(
            "The configuration is not checked, because {name} is not set yet.\n"
        ))?);
    }
    let overrides = Overrides {
        skips_enrolment: true,
        ..Overrides::default()
    };
    Config::load_with(&verb.config, &overrides, Some(host.variable))?;
    host.out("The configuration is valid.\n")?;
    Ok(())
}

/// Never reads or changes a Secret, so it needs only the permission to create one, and to get the claims.
pub(super) fn create_secret(verb: &K8sCreateSecret, host: &mut Host<'_>) -> anyhow::Result<()> {
    let shown = &verb.secret;
    let (namespace, name) = shown
        .split_once('/')
        .context("name the Secret as NAMESPACE/NAME")?;
    let path = Resource::v1("", "secrets").collection(Some(namespace))?;
    let secret = json!({
        "metadata": {"name": name},
        "stringData": {&verb.key: hex::encode(chancery_base::environment::random::<32>())},
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let api = ApiServer::new(None);
    let mut sealed = None;
    for claim in &verb.claims {
        let path = Resource::v1("", "persistentvolumeclaims").object(Some(namespace), claim)?;
        match runtime.block_on(api.get::<Value>(&path)) {
            Ok(found) if found["metadata"]["annotations"][SEALED_KEYS] == "true" => {
                sealed = Some(claim)
            }
            Ok(_)
            | Err(Error::Status {
                code: NOT_FOUND, ..
            }) => {}
            Err(error) => return Err(error).context(format!("cannot read the claim {claim}")),
        }
    }
    // A dry run only shows whether the Secret exists.
    let path = if sealed.is_some() {
        format!("{path}?dryRun=All")
    } else {
        path
    };
    let report = match (runtime.block_on(api.post::<Value>(&path, &secret)), sealed) {
        (Ok(_), Some(claim)) => anyhow::bail!(
            "the Secret {shown} is missing, and the CA keys on the volume {claim} need its passphrase. Create it again from your copy, or \
             delete the servers' claims and restore a full backup; see docs/runbooks/recovery-on-kubernetes.md"
        ),
        (Ok(_), None) => format!("Created the Secret {shown}.\n"),
        (Err(Error::Status { code: CONFLICT, .. }), _) => format!("The Secret {shown} exists.\n"),
        (Err(error), _) => return Err(error).context(format!("cannot create the Secret {shown}")),
    };
    host.out(&report)?;
    Ok(())
}
