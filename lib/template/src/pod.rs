//! Templates of `ClusterSPIFFEID` resources. They name fields as Kubernetes' Go types do; these
//! names differ from those in JSON only in letter case.

use serde_json::Value as Json;

use super::run::{self, Source};
use super::value::Value;
use super::{Fields, Template, TemplateError};

/// A template for a SPIFFE ID, a DNS name or a selector of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodTemplate(Template);

/// A pod and where it runs.
#[derive(Clone, Copy, Debug)]
pub struct PodData<'a> {
    /// `.TrustDomain`.
    pub trust_domain: &'a str,
    /// `.ClusterName`.
    pub cluster_name: &'a str,
    /// `.ClusterDomain`.
    pub cluster_domain: &'a str,
    /// Its `metadata` and `spec` are `.PodMeta` and `.PodSpec`.
    pub pod: &'a Json,
    /// Its `metadata` and `spec` are `.NodeMeta` and `.NodeSpec`.
    pub node: &'a Json,
}

impl PodTemplate {
    /// Parses a template, and checks its functions and fields.
    ///
    /// # Errors
    /// [`TemplateError`].
    pub fn parse(source: &str) -> Result<Self, TemplateError> {
        Template::with_fields(
            source,
            Fields {
                check,
                check_member: |_| Ok(()),
            },
        )
        .map(Self)
    }

    /// Renders the template.
    ///
    /// # Errors
    /// A function failed, or a limit was exceeded.
    pub fn render(&self, data: &PodData<'_>) -> Result<String, String> {
        run::run(&self.0.nodes, data)
    }
}

/// The value of a field that JSON omits, or `None` for an unknown field.
#[rustfmt::skip]
fn zero(root: &str, field: &str) -> Option<Value> {
    Some(match (root, field) {
        ("PodMeta" | "NodeMeta", "Name" | "GenerateName" | "Namespace" | "UID")
        | ("PodSpec", "ServiceAccountName" | "NodeName" | "Hostname" | "Subdomain" | "SchedulerName"
            | "PriorityClassName" | "RestartPolicy" | "DNSPolicy")
        | ("NodeSpec", "ProviderID" | "PodCIDR") => Value::text(""),
        ("PodMeta" | "NodeMeta", "Labels" | "Annotations")
        | ("PodSpec", "NodeSelector") => Value::Map(std::rc::Rc::default()),
        ("PodMeta" | "NodeMeta", "OwnerReferences" | "Finalizers")
        | ("PodSpec", "Containers" | "InitContainers" | "EphemeralContainers" | "Volumes" | "Tolerations"
            | "ImagePullSecrets" | "HostAliases")
        | ("NodeSpec", "PodCIDRs" | "Taints") => Value::list([]),
        ("PodSpec", "HostNetwork" | "HostPID" | "HostIPC") | ("NodeSpec", "Unschedulable") => Value::Bool(false),
        ("PodSpec", "RuntimeClassName" | "Priority" | "SecurityContext" | "OS") => Value::Nil,
        _ => return None,
    })
}

fn check(chain: &[String]) -> Result<(), String> {
    match chain {
        [root] if ["TrustDomain", "ClusterName", "ClusterDomain"].contains(&root.as_str()) => {
            Ok(())
        }
        [root, field, ..] if zero(root, field).is_some() => Ok(()),
        _ => Err(format!("field .{} is not supported", chain.join("."))),
    }
}

impl Source for PodData<'_> {
    fn field(&self, first: &str, rest: &[String]) -> Result<Value, String> {
        let part = match first {
            "TrustDomain" => return Ok(Value::text(self.trust_domain)),
            "ClusterName" => return Ok(Value::text(self.cluster_name)),
            "ClusterDomain" => return Ok(Value::text(self.cluster_domain)),
            "PodMeta" => &self.pod["metadata"],
            "PodSpec" => &self.pod["spec"],
            "NodeMeta" => &self.node["metadata"],
            _ => &self.node["spec"],
        };
        let (name, rest) = rest.split_first().ok_or("no field is named")?;
        let mut fields = part.as_object().into_iter().flatten();
        let found = fields.find(|(key, _)| key.eq_ignore_ascii_case(name));
        let value = match (found, zero(first, name)) {
            (Some((_, Json::Object(map))), Some(Value::Map(_))) => {
                let pairs = map
                    .iter()
                    .map(|(k, v)| (k.clone(), v.as_str().unwrap_or_default().to_owned()));
                Value::Map(std::rc::Rc::new(pairs.collect()))
            }
            (Some((_, json)), _) => convert(json),
            (None, zero) => zero.unwrap_or(Value::Nil),
        };
        rest.iter()
            .try_fold(value, |value, name| self.member(&value, name))
    }

    /// A missing member is nil, as with Go's default option `missingkey=invalid`.
    fn member(&self, value: &Value, name: &str) -> Result<Value, String> {
        let found = match value {
            Value::Map(map) => map.get(name).map(Value::text),
            Value::Object(fields) => fields.get(&name.to_ascii_lowercase()).cloned(),
            _ => {
                return Err(format!(
                    "can't evaluate field {name} in type {}",
                    value.kind()
                ));
            }
        };
        Ok(found.unwrap_or(Value::Nil))
    }
}

fn convert(json: &Json) -> Value {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => number.as_i64().map_or(Value::Nil, Value::Int),
        Json::String(text) => Value::text(text),
        Json::Array(items) => Value::list(items.iter().map(convert)),
        Json::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(key, json)| (key.to_ascii_lowercase(), convert(json)));
            Value::Object(std::rc::Rc::new(fields.collect()))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn render_reads_fields_by_their_go_names() {
        let data = PodData {
            trust_domain: "example.org",
            cluster_name: "demo",
            cluster_domain: "cluster.local",
            pod: &json!({
                "metadata": {"uid": "1", "labels": {"app": "web", "a/B": "c"}, "ownerReferences": [{"kind": "Job"}]},
                "spec": {"serviceAccountName": "sa", "securityContext": {"runAsUser": 7}},
            }),
            node: &json!({"metadata": {"name": "n"}, "spec": {"providerID": "p"}}),
        };
        for (source, expected) in [
            (
                "{{.TrustDomain}} {{.ClusterName}} {{.ClusterDomain}}",
                "example.org demo cluster.local",
            ),
            ("{{.PodMeta.UID}} {{.PodSpec.ServiceAccountName}}", "1 sa"),
            ("{{.NodeMeta.Name}} {{.NodeSpec.ProviderID}}", "n p"),
            (
                "{{.PodMeta.Labels.app}} {{index .PodMeta.Labels `a/B`}}",
                "web c",
            ),
            ("{{(index .PodMeta.OwnerReferences 0).Kind}}", "Job"),
            ("{{.PodSpec.SecurityContext.RunAsUser}}", "7"),
            (
                "{{.PodSpec.Hostname}}{{index .PodMeta.Annotations `x`}}",
                "",
            ),
            (
                "{{if .PodMeta.Labels.App}}yes{{else}}{{.PodMeta.Labels.x}}{{end}}",
                "<no value>",
            ),
        ] {
            assert_eq!(
                PodTemplate::parse(source).unwrap().render(&data).unwrap(),
                expected
            );
        }
        for source in ["{{.PodMeta.Nmae}}", "{{.PodMeta}}", "{{.Subject}}", "{{$}}"] {
            assert!(PodTemplate::parse(source).is_err(), "{source}");
        }
    }
}
