//! `k8s`: identities of pods in Kubernetes, and the commands of the Helm chart's hooks.

use std::path::PathBuf;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::chancery::kubernetes::v1::CheckPodRequest;
use chancery_api::chancery::kubernetes::v1::kubernetes_client::KubernetesClient;
use chancery_base::printable::printable;
use clap::{Args, Subcommand};

use crate::local_verb::{LocalVerb, RunLocal};

/// The verbs of `k8s`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Explains which identities a pod has; fails if it has none, or if its Istio proxy does not work
    Check(Box<Check>),
    /// Checks a configuration, but not the files and devices that it names; the Helm chart runs it before an upgrade
    Validate(K8sValidate),
    /// Creates a Secret with a random cluster secret unless it exists; the Helm chart runs it in a pod
    CreateSecret(K8sCreateSecret),
}

/// `k8s validate`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery k8s validate -config /etc/chancery/chancery.toml")]
pub struct K8sValidate {
    /// Configuration file; variables in it are expanded
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Skips the check if this variable is not set, because its Secret does not exist yet; can be repeated
    #[arg(long = "optionalVariable", value_name = "NAME")]
    pub optional_variables: Vec<String>,
}

/// `k8s create-secret`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery k8s create-secret chancery/chancery-cluster-secret")]
pub struct K8sCreateSecret {
    /// The Secret, as NAMESPACE/NAME
    #[arg(value_name = "SECRET")]
    pub secret: String,
    /// Its key
    #[arg(long, value_name = "NAME", default_value = "cluster-secret")]
    pub key: String,
    /// Fails instead if this PersistentVolumeClaim, in the same namespace, has keys that need an earlier passphrase; can be repeated
    #[arg(long = "unlessSealed", value_name = "CLAIM")]
    pub claims: Vec<String>,
}

/// `k8s check`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery k8s check shop/web-0")]
pub(crate) struct Check {
    /// The pod, as NAMESPACE/NAME, or NAME in the namespace "default"
    #[arg(value_name = "POD")]
    pod: String,
    /// Name of the Kubernetes cluster, if there are several
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>, run_local: RunLocal<'_>) -> Result<(), CliError> {
        match self {
            Verb::Check(verb) => Session::run(&verb.common, host, async |session| {
                verb.check(session).await
            }),
            Verb::Validate(verb) => LocalVerb::K8sValidate(verb).run(host, run_local),
            Verb::CreateSecret(verb) => LocalVerb::K8sCreateSecret(verb).run(host, run_local),
        }
    }
}

impl Check {
    async fn check(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let (namespace, name) = self.pod.split_once('/').unwrap_or(("default", &self.pod));
        let mut client = KubernetesClient::new(session.channel().await?)
            .max_decoding_message_size(ANSWER_BYTES_MAX);
        let call = client.check_pod(request(CheckPodRequest {
            cluster: self.cluster.clone().unwrap_or_default(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }));
        let report = session.call(call).await?;
        session.print("chancery.kubernetes.v1.CheckPodResponse", &report, || {
            let findings = report
                .findings
                .iter()
                .map(|line| format!("{}\n", printable(line)));
            let ids = report
                .spiffe_ids
                .iter()
                .map(|id| format!("SPIFFE ID: {}\n", printable(id)));
            Ok(findings.chain(ids).collect())
        })?;
        if report.spiffe_ids.is_empty() {
            return Err(CliError::Message(format!(
                "pod {namespace}/{name} has no identity"
            )));
        }
        if report.is_proxy_failing {
            return Err(CliError::Message(format!(
                "the Istio proxy of pod {namespace}/{name} does not work"
            )));
        }
        Ok(())
    }
}
