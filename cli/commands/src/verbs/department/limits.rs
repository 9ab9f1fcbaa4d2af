//! `department create` and `department update`.

use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::department::v1::{
    CreateDepartmentRequest, Department, Limits, Policy, UpdateDepartmentRequest,
};
use chancery_api::chancery::returns::v1::SetDepartmentWindowRequest;
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::types::BundleMask;
use chancery_base::duration::format_duration;
use clap::Args;
use tonic::Code;

use super::{ESTATE, client, name, print};
use crate::flags::{seconds, values};

/// Attempts of an update while others change the same department.
const UPDATE_ATTEMPTS: usize = 5;

/// `department create`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery department create payments\n  \
    chancery department create payments -prefix /pay -dnsSuffix payments.example.org -maxTTL 1h -maxEntries 500\n  \
    chancery department create trading -isolated -federatesWithEstate")]
pub(crate) struct Create {
    /// Name of the department: lower-case letters, digits and hyphens
    #[arg(value_name = "NAME")]
    name: String,
    /// Path that all its SPIFFE IDs begin with; by default /NAME. It cannot be changed later
    #[arg(long, value_name = "PATH", conflicts_with = "isolated")]
    prefix: Option<String>,
    /// Gives it a trust domain and a root CA of its own, instead of a prefix
    #[arg(long)]
    isolated: bool,
    /// Trust domain of an isolated department; by default NAME, a dot, and this cluster's trust domain
    #[arg(long = "trustDomain", value_name = "NAME", requires = "isolated")]
    trust_domain: Option<String>,
    #[command(flatten)]
    limits: LimitFlags,
    #[command(flatten)]
    pub(super) common: Common,
}

/// `department update`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery department update payments -maxEntries 20000\n  \
    chancery department update payments -dnsSuffix pay.example.org -dnsSuffix payments.example.org\n  \
    chancery department update payments -allowParent \"\" -federatesWithEstate=false\n\n\
    Limits without a flag keep their values. A flag that may be repeated replaces the whole list, and \"\" empties it.")]
pub(crate) struct Update {
    /// Name of the department
    #[arg(value_name = "NAME")]
    name: String,
    /// For how long after its SVID has expired an enrolled server may attach again by itself; 0s for never
    #[arg(long = "returnWithin", value_name = "DURATION", value_parser = seconds)]
    return_within: Option<u32>,
    #[command(flatten)]
    limits: LimitFlags,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, Args, Default, PartialEq)]
struct LimitFlags {
    /// A domain that DNS names of its entries may be in; may be repeated. A new department has none
    #[arg(long = "dnsSuffix", value_name = "DOMAIN")]
    dns_suffixes: Vec<String>,
    /// A path or SPIFFE ID outside the department that its entries may have as parent, with all IDs below it; may be repeated. It needs -requireSelector or -anyProcess
    #[arg(long = "allowParent", value_name = "PATH")]
    allowed_parents: Vec<String>,
    /// A trust domain that its entries may federate with; may be repeated
    #[arg(long = "federatesWith", value_name = "NAME")]
    federates_with: Vec<String>,
    /// Allows its entries to federate with the whole estate; =false turns it off
    #[arg(long = "federatesWithEstate", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    federates_with_estate: Option<bool>,
    /// Longest lifetime of an SVID; 24h for a new department
    #[arg(long = "maxTTL", value_name = "DURATION", value_parser = lifetime)]
    max_ttl: Option<u32>,
    /// Maximum number of entries; 10000 for a new department
    #[arg(long = "maxEntries", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_entries: Option<u32>,
    /// Maximum number of agents and unused join tokens together; 1000 for a new department
    #[arg(long = "maxAgents", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_agents: Option<u32>,
    /// Maximum number of signatures per second per server; 1000 for a new department
    #[arg(long = "maxSignatures", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_signatures: Option<u32>,
    /// Entries below an allowed parent need one of these selectors, such as k8s:ns:payments; with PATH= only below that parent; may be repeated
    #[arg(long = "requireSelector", value_name = "[PATH=]SELECTOR")]
    required_selectors: Vec<String>,
    /// Allows its entries to match any process below an allowed parent without a required selector, also other teams' processes; =false turns it off
    #[arg(long = "anyProcess", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    any_process: Option<bool>,
    /// A Kubernetes namespace that its IDs may name as /ns/NAME/, besides those of its required selectors, or * for all; may be repeated
    #[arg(long = "allowNamespace", value_name = "NAME")]
    allowed_namespaces: Vec<String>,
    /// A claim that its entries may have, such as groups=payments-*; may be repeated. A new department has none
    #[arg(long = "allowClaim", value_name = "NAME=VALUE")]
    allowed_claims: Vec<String>,
    /// A subject field that its entries may have, such as OU=payments; may be repeated. A new department has none
    #[arg(long = "allowSubject", value_name = "TYPE=VALUE")]
    allowed_subject_fields: Vec<String>,
    /// IP addresses that its entries may have, such as 10.1.0.0/16; may be repeated. A new department has none
    #[arg(long = "allowIP", value_name = "RANGE")]
    allowed_ip_ranges: Vec<String>,
    /// Gives it the agents below this path, or with this node selector; may be repeated
    #[arg(long = "agents", value_name = "PATH-OR-SELECTOR")]
    agents: Vec<String>,
    /// Longest lifetime of a join token; 0s for no limit, as in a new department
    #[arg(long = "maxTokenTTL", value_name = "DURATION", value_parser = seconds)]
    max_token_ttl: Option<u32>,
    /// Maximum number of changes per hour per server; by default twice -maxEntries, and at least 20000
    #[arg(long = "maxChanges", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_changes: Option<u32>,
    /// Allows its own cluster to add downstream servers, whose CAs can sign any SPIFFE ID; =false turns it off
    #[arg(long = "allowDownstream", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allows_downstream: Option<bool>,
}

impl Create {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let given = self.trust_domain.as_deref().map(without_scheme);
        let trust_domain = match given.filter(|name| !name.is_empty()) {
            Some(name) => name,
            None if self.isolated => isolated_trust_domain(session, &self.name).await?,
            None => String::new(),
        };
        let department = Some(Department {
            name: self.name.clone(),
            prefix: self.prefix.clone().unwrap_or_default(),
            trust_domain,
            limits: Some(self.limits.applied_to(Limits::default())),
            ..Department::default()
        });
        let mut client = client(session).await?;
        let call = client.create_department(request(CreateDepartmentRequest { department }));
        let created = session.call(call).await?;
        print(session, &created)
    }
}

impl Update {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.limits == LimitFlags::default() && self.return_within.is_none() {
            return Err(CliError::Flags(
                "nothing to change; give at least one flag, such as -maxEntries or -dnsSuffix",
            ));
        }
        if let Some(seconds) = self.return_within {
            let mut client = ReturnsClient::new(session.channel().await?);
            let department = self.name.clone();
            session
                .call(
                    client.set_department_window(request(SetDepartmentWindowRequest {
                        department,
                        seconds,
                    })),
                )
                .await?;
            let window = format_duration(Duration::from_secs(seconds.into()));
            session.err(&format!("Enrolled nodes may now return within {window}.\n"))?;
        }
        let mut client = client(session).await?;
        let mut attempts = 0;
        loop {
            let before = session
                .call(client.get_department(name(&self.name)))
                .await?;
            let limits = before
                .limits
                .ok_or_else(|| CliError::Answer("the department has no limits".to_owned()))?;
            let call = client.update_department(request(UpdateDepartmentRequest {
                name: self.name.clone(),
                revision: before.revision,
                limits: Some(self.limits.applied_to(limits)),
            }));
            attempts += 1;
            match session.call(call).await {
                Err(CliError::Refused(status))
                    if status.code() == Code::Aborted && attempts < UPDATE_ATTEMPTS => {}
                updated => return print(session, &updated?),
            }
        }
    }
}

impl LimitFlags {
    /// `limits` with those that have a flag replaced.
    fn applied_to(&self, limits: Limits) -> Limits {
        Limits {
            policy: self.policy(limits.policy),
            federates_with: self.federation(limits.federates_with),
            dns_suffixes: values(&self.dns_suffixes).unwrap_or(limits.dns_suffixes),
            allowed_parents: values(&self.allowed_parents).unwrap_or(limits.allowed_parents),
            max_ttl: self.max_ttl.unwrap_or(limits.max_ttl),
            max_entries: self.max_entries.unwrap_or(limits.max_entries),
            max_agents: self.max_agents.unwrap_or(limits.max_agents),
            max_signatures_per_second: self
                .max_signatures
                .unwrap_or(limits.max_signatures_per_second),
        }
    }

    fn policy(&self, before: Option<Policy>) -> Option<Policy> {
        let old = before.clone().unwrap_or_default();
        let new = Policy {
            required_selectors: values(&self.required_selectors).unwrap_or(old.required_selectors),
            agents: values(&self.agents).unwrap_or(old.agents),
            max_token_ttl: self.max_token_ttl.unwrap_or(old.max_token_ttl),
            max_changes_per_hour: self.max_changes.unwrap_or(old.max_changes_per_hour),
            allows_downstream: self.allows_downstream.unwrap_or(old.allows_downstream),
            any_process: self.any_process.unwrap_or(old.any_process),
            allowed_namespaces: values(&self.allowed_namespaces).unwrap_or(old.allowed_namespaces),
            allowed_claims: values(&self.allowed_claims).unwrap_or(old.allowed_claims),
            allowed_subject_fields: values(&self.allowed_subject_fields)
                .unwrap_or(old.allowed_subject_fields),
            allowed_ip_ranges: values(&self.allowed_ip_ranges).unwrap_or(old.allowed_ip_ranges),
        };
        (before.is_some() || new != Policy::default()).then_some(new)
    }

    /// The API has the estate in the same list as single trust domains. Each flag changes its part.
    fn federation(&self, before: Vec<String>) -> Vec<String> {
        let had_estate = before.iter().any(|name| name == ESTATE);
        let names = values(&self.federates_with).unwrap_or(before);
        let mut names: Vec<_> = names.iter().map(|name| without_scheme(name)).collect();
        let names_estate = names.iter().any(|name| name == ESTATE);
        names.retain(|name| name != ESTATE);
        if self
            .federates_with_estate
            .unwrap_or(had_estate || names_estate)
        {
            names.push(ESTATE.to_owned());
        }
        names
    }
}

/// 0 would get the server's default, which is not what the flag says.
fn lifetime(text: &str) -> Result<u32, String> {
    match seconds(text)? {
        0 => Err("must be longer than 0s".to_owned()),
        seconds => Ok(seconds),
    }
}

fn without_scheme(trust_domain: &str) -> String {
    trust_domain
        .strip_prefix("spiffe://")
        .unwrap_or(trust_domain)
        .to_owned()
}

/// The default trust domain of an isolated department.
pub(super) async fn isolated_trust_domain(
    session: &mut Session<'_, '_>,
    name: &str,
) -> Result<String, CliError> {
    let mut client = BundleClient::new(session.channel().await?);
    let output_mask = Some(BundleMask::default());
    let bundle = session
        .call(client.get_bundle(request(GetBundleRequest { output_mask })))
        .await?;
    Ok(format!("{name}.{}", bundle.trust_domain))
}
