//! What a parent sends to a downstream cluster, and what that cluster records of it.

use std::sync::Arc;

use chancery_api::chancery::department::v1 as api;
use chancery_api::spire::api::types;
use chancery_identity::bundle::X509Authority;
use chancery_identity::id::TrustDomain;
use chancery_raft_store::Directory;
use chancery_raft_store::command::SyncEstate;
use chancery_raft_store::model::{Department, Estate, FederatedBundle};
use prost::Message as _;

use crate::{locks, record};

/// Largest bundle of an isolated department: every cluster and many agents keep it.
pub const BUNDLE_BYTES_MAX: usize = 256 << 10;
/// Bytes of bundles after which a command is full.
const COMMAND_BYTES: usize = 512 << 10;

/// Converts trust bundles as the server's bundle service does.
#[derive(Clone)]
pub struct Bundles {
    /// Validates the bundle of another trust domain.
    pub parse: fn(&types::Bundle) -> Result<FederatedBundle, String>,
    /// The message of such a bundle.
    pub message: fn(&FederatedBundle) -> types::Bundle,
    /// This cluster's own bundle, once it has a root.
    pub own: Arc<dyn Fn() -> Option<types::Bundle> + Send + Sync>,
}

/// The department that the downstream cluster with this path must obey. It never gets more than this
/// cluster has itself.
pub fn department_of(directory: &Directory, path: &str) -> Option<Department> {
    let departments = directory.departments();
    let (Some(department), Some(own)) = (departments.of_server(path), departments.own()) else {
        return departments
            .of_server(path)
            .or(departments.own())
            .map(|d| (**d).clone());
    };
    let mut department = (**department).clone();
    department.suspended |= own.suspended;
    let (limits, above) = (&mut department.limits, &own.limits);
    limits
        .dns_suffixes
        .retain(|suffix| above.allow_dns_name(suffix));
    limits
        .federates_with
        .retain(|name| above.federates_with.contains(name));
    limits.max_ttl = limits.max_ttl.min(above.max_ttl);
    limits.max_entries = limits.max_entries.min(above.max_entries);
    limits.max_agents = limits.max_agents.min(above.max_agents);
    limits.max_signatures_per_second = limits
        .max_signatures_per_second
        .min(above.max_signatures_per_second);
    let policy = limits.policy.get_or_insert_default();
    policy.allows_downstream &= own.may_add_cas();
    policy.allowance = policy.allowance().within(own.policy().allowance());
    if !own.is_isolated() {
        policy
            .allowed_namespaces
            .retain(|name| own.has_namespace(name));
    }
    let token_ttls = [policy.max_token_ttl, own.policy().max_token_ttl];
    policy.max_token_ttl = token_ttls
        .into_iter()
        .filter(|ttl| *ttl > 0)
        .min()
        .unwrap_or(0);
    Some(department)
}

/// What the downstream cluster with this path must obey and trust. `own` is this cluster's bundle.
pub fn response(
    directory: &Directory,
    bundles: &Bundles,
    own: Option<&types::Bundle>,
    path: &str,
) -> api::AttachResponse {
    let department = department_of(directory, path);
    let ours = &directory.cluster().trust_domain;
    let theirs = department.as_ref().filter(|d| d.is_isolated());
    let theirs = theirs.map_or(ours, |department| &department.trust_domain);
    let all = directory
        .departments()
        .estate()
        .trust_domains()
        .chain([ours]);
    let mut trust_domains: Vec<_> = all.filter(|name| *name != theirs).cloned().collect();
    trust_domains.sort_unstable();
    let bundle = |name: &String| match name == ours {
        true => own.cloned(),
        false => directory
            .federation()
            .bundle(name)
            .map(|b| (bundles.message)(b)),
    };
    let sight = crate::sight::Sight::default().without_tokens();
    api::AttachResponse {
        department: department.map(|d| record::message(&sight.department_in(directory, &d))),
        bundles: trust_domains.iter().filter_map(bundle).collect(),
        bundle_changes: Vec::new(),
        locks: Some(locks::passed_on(directory)),
        servers: crate::returns::verdicts(directory, path),
        trust_domains,
    }
}

/// The keys that this cluster passes on for the isolated department of the downstream server with this path.
pub fn own_keys(directory: &Directory, path: &str) -> api::OwnKeys {
    let Some(bundle) = directory
        .departments()
        .of_server(path)
        .filter(|department| department.is_isolated())
        .and_then(|department| directory.federation().bundle(&department.trust_domain))
    else {
        return api::OwnKeys::default();
    };
    let roots = bundle
        .x509_authorities
        .iter()
        .filter_map(|root| X509Authority::new(root.certificate.clone(), false).ok())
        .map(|root| root.authority_id());
    let keys = bundle
        .jwt_authorities
        .iter()
        .chain(&bundle.wit_authorities)
        .map(|key| key.key_id.clone());
    api::OwnKeys {
        is_passed_on: true,
        authority_ids: roots.chain(keys).collect(),
    }
}

/// Validates what the parent sent to the cluster of `trust_domain`.
///
/// # Errors
/// What is invalid.
pub fn parse(
    trust_domain: &TrustDomain,
    bundles: &Bundles,
    response: api::AttachResponse,
) -> Result<SyncEstate, String> {
    if response.trust_domains.len() > Estate::RECEIVED_MAX {
        return Err(format!(
            "the estate has more than {} trust domains",
            Estate::RECEIVED_MAX
        ));
    }
    let mut names = response.trust_domains;
    names.retain(|name| {
        TrustDomain::parse(name).is_ok_and(|name| name != *trust_domain) && name != Estate::NAME
    });
    names.sort_unstable();
    names.dedup();
    let mut parsed = response
        .bundles
        .iter()
        .map(bundles.parse)
        .collect::<Result<Vec<_>, _>>()?;
    parsed.retain(|bundle| names.contains(&bundle.trust_domain));
    let department = response
        .department
        .map(|d| record::received(trust_domain, d));
    let is_withdrawn = |name: &&String| !parsed.iter().any(|bundle| bundle.trust_domain == **name);
    Ok(SyncEstate {
        department: department.transpose()?,
        withdrawn: names.iter().filter(is_withdrawn).cloned().collect(),
        trust_domains: names,
        bundles: parsed,
    })
}

/// The next command that brings the state closer to `wanted`; `None` if they are the same.
pub fn next_command(directory: &Directory, wanted: &SyncEstate) -> Option<SyncEstate> {
    let (estate, stored) = (directory.departments().estate(), directory.federation());
    // This cluster's own departments keep their trust domains.
    let is_received = |name: &String| !estate.isolated.contains(name);
    let mut bytes = 0;
    let bundles = wanted.bundles.iter();
    let bundles = bundles
        .filter(|bundle| is_received(&bundle.trust_domain) && !is_stored(directory, bundle))
        .take_while(|bundle| {
            let before = bytes;
            bytes += bundle.encoded_len();
            before < COMMAND_BYTES
        });
    let withdrawn = wanted.withdrawn.iter();
    let withdrawn = withdrawn.filter(|name| is_received(name) && stored.bundle(name).is_some());
    let mut department = wanted.department.clone();
    if !directory.cluster().is_upgraded()
        && let Some(policy) = department.as_mut().and_then(|d| d.limits.policy.as_mut())
    {
        // Members of the last release would not store it.
        policy.allowance = None;
    }
    let command = SyncEstate {
        department,
        trust_domains: wanted
            .trust_domains
            .iter()
            .filter(|n| is_received(n))
            .cloned()
            .collect(),
        bundles: bundles.cloned().collect(),
        withdrawn: withdrawn.cloned().collect(),
    };
    let is_same = command.department == estate.department
        && command.trust_domains == estate.received
        && command.bundles.is_empty()
        && command.withdrawn.is_empty();
    (!is_same).then_some(command)
}

/// Whether the state has exactly this bundle.
pub fn is_stored(directory: &Directory, bundle: &FederatedBundle) -> bool {
    let stored = directory.federation().bundle(&bundle.trust_domain);
    stored.is_some_and(|stored| {
        let sequence = stored.sequence;
        **stored
            == FederatedBundle {
                sequence,
                ..bundle.clone()
            }
    })
}
