//! Templates of agents' paths for methods whose evidence is not an X.509 certificate.

use std::rc::Rc;

use chancery_identity::id::{SpiffeId, TrustDomain};
use serde_json::Value as Json;

use super::run::{self, Source};
use super::value::Value;
use super::{Fields, Template, TemplateError, data};

/// The method decides which fields a template has.
#[derive(Clone, Copy, Debug)]
pub enum Method {
    /// `aws_iid`.
    AwsIid,
    /// `gcp_iit`.
    GcpIit,
    /// `azure_imds`.
    AzureImds,
    /// `sshpop`.
    SshPop,
}

/// A template for the path of an agent below `/spire/agent`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentPath(Template);

/// Names that end with a dot are maps.
#[rustfmt::skip]
const AWS_IID: &[&str] = &["PluginName", "TrustDomain", "AccountID", "Region", "InstanceID", "Tags."];
#[rustfmt::skip]
const GCP_IIT: &[&str] = &["PluginName", "ServiceAccount", "ProjectID", "ProjectNumber", "Zone", "InstanceID", "InstanceName", "InstanceCreationTimestamp"];
const AZURE_IMDS: &[&str] = &["PluginName", "TenantID", "SubscriptionID", "VMID"];
#[rustfmt::skip]
const SSHPOP: &[&str] = &["PluginName", "Fingerprint", "Hostname", "Serial", "CertType", "KeyId", "ValidPrincipals", "ValidAfter", "ValidBefore", "CriticalOptions.", "Extensions."];
/// Go's embedded structs, through which the same fields can be named.
#[rustfmt::skip]
const EMBEDDED: [&str; 4] = ["ComputeEngine", "AttestedDocumentContent", "Certificate", "Permissions"];

impl AgentPath {
    /// Parses a template, and checks its functions and fields.
    ///
    /// # Errors
    /// [`TemplateError`].
    pub fn parse(method: Method, source: &str) -> Result<Self, TemplateError> {
        let check: fn(&[String]) -> Result<(), String> = match method {
            Method::AwsIid => |chain| check(AWS_IID, chain),
            Method::GcpIit => |chain| check(GCP_IIT, chain),
            Method::AzureImds => |chain| check(AZURE_IMDS, chain),
            Method::SshPop => |chain| check(SSHPOP, chain),
        };
        Template::with_fields(
            source,
            Fields {
                check,
                check_member: |_| Ok(()),
            },
        )
        .map(Self)
    }

    /// The agent's ID. `fields` is an object with all fields of the method.
    pub fn agent_id(&self, trust_domain: &TrustDomain, fields: &Json) -> Result<SpiffeId, String> {
        let path = run::run(&self.0.nodes, &Evidence(fields));
        let path = path.map_err(|why| format!("template: agent-path: {why}"))?;
        SpiffeId::agent(trust_domain, &path)
            .map_err(|why| format!("invalid agent path suffix {path:?}: {why}"))
    }
}

fn without_embedded(chain: &[String]) -> &[String] {
    &chain[chain
        .iter()
        .take_while(|name| EMBEDDED.contains(&name.as_str()))
        .count()..]
}

fn check(known: &[&str], chain: &[String]) -> Result<(), String> {
    let has = |name: &str| known.contains(&name);
    match without_embedded(chain) {
        [name] if has(name) => Ok(()),
        [name] | [name, _] if has(&format!("{name}.")) => Ok(()),
        _ => {
            let names: Vec<_> = known
                .iter()
                .map(|name| name.trim_end_matches('.'))
                .collect();
            Err(format!(
                "field .{} is not supported; use {}",
                chain.join("."),
                names.join(", ")
            ))
        }
    }
}

struct Evidence<'a>(&'a Json);

impl Source for Evidence<'_> {
    fn field(&self, first: &str, rest: &[String]) -> Result<Value, String> {
        let chain = [&[first.to_owned()], rest].concat();
        let (name, members) = without_embedded(&chain)
            .split_first()
            .ok_or("no field is named")?;
        let text = |json: &Json| json.as_str().unwrap_or_default().to_owned();
        let value = match &self.0[name] {
            Json::String(text) => Value::text(text),
            Json::Number(number) => match number.as_i64() {
                Some(number) => Value::Int(number),
                None => Value::Number(number.as_u64().unwrap_or_default().to_be_bytes().into()),
            },
            Json::Array(items) => Value::texts(items.iter().map(text)),
            Json::Object(map) => Value::Map(Rc::new(
                map.iter().map(|(k, v)| (k.clone(), text(v))).collect(),
            )),
            Json::Null | Json::Bool(_) => return Err(format!("can't evaluate field {name}")),
        };
        members
            .iter()
            .try_fold(value, |value, name| self.member(&value, name))
    }

    fn member(&self, value: &Value, name: &str) -> Result<Value, String> {
        data::member(value, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_id_reads_maps_lists_and_large_numbers() {
        let fields = serde_json::json!({"Serial": u64::MAX, "ValidPrincipals": ["a", "b"], "Extensions": {"k": "v"}});
        let id = |source: &str| {
            let template = AgentPath::parse(Method::SshPop, source).map_err(|e| e.to_string())?;
            let id = template.agent_id(&TrustDomain::parse("example.org").expect("valid"), &fields);
            id.map(|id| id.path().to_owned())
        };
        let path =
            id("/{{ .Certificate.Serial }}/{{ index .ValidPrincipals 1 }}/{{ .Extensions.k }}");
        assert_eq!(path.as_deref(), Ok("/spire/agent/18446744073709551615/b/v"));
        assert!(id("/{{ .Extensions.x }}").is_err_and(|e| e.contains("no entry for key")));
        assert!(id("/{{ .Region }}").is_err_and(|e| e.contains(".Region is not supported")));
    }
}
