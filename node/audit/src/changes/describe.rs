//! The rows of the replicated state as the values `before` and `after` of events.
//!
//! A value leaves out bookkeeping, such as the serial number of an agent's SVID. So a row that differs
//! only in that has no event.

use chancery_audit_log::{fingerprint, join_token_name};
use chancery_raft_store::command::SetObject;
use chancery_raft_store::journal::RowChange;
use chancery_raft_store::model::{
    Agent, AuditCheckpoint, Authority, AuthorityKind, BundleAuthority, BundleJwtKey, Child,
    Cluster, DownstreamCa, EndpointProfile, Entry, FederatedBundle, FederationRelationship,
    JoinToken, KeyIntent, Member, NodeToken, Revocation, Selector, Set, Swarm, TokenLogin,
};
use chancery_raft_store::model::{Goal, Invitation, Invited, Lock, LockKind, Rotations};
use chancery_raft_store::view::Table;
use prost::Message;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::departments::{binding, department, estate, sign_in};
use crate::redact;

/// A change of one object.
pub(crate) struct Described {
    /// Its kind.
    pub(crate) object: &'static str,
    pub(crate) name: String,
    /// As JSON; `None` if it did not exist.
    pub(crate) before: Option<Box<RawValue>>,
    pub(crate) after: Option<Box<RawValue>>,
}

/// The value of an entry. Entries are most of the changes, and a [`Value`] takes several times as long
/// to build. The fields are sorted like those of one.
#[derive(Serialize)]
struct EntryValue {
    admin: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    claims: Vec<String>,
    disable_x509_svid_prefetch: bool,
    dns_names: Vec<String>,
    downstream: bool,
    expires_at: i64,
    federates_with: Vec<String>,
    hint: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ip_addresses: Vec<String>,
    jwt_svid_include_jti: bool,
    jwt_svid_ttl: i32,
    parent_id: String,
    revision: i64,
    selectors: Vec<String>,
    spiffe_id: String,
    store_svid: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subject_fields: Vec<String>,
    wit_svid_ttl: i32,
    x509_svid_ttl: i32,
}

/// The name of an object, and its value.
pub(super) type Named = (String, Value);

pub(crate) struct Describer {
    /// `spiffe://` and the trust domain.
    root: String,
}

impl Describer {
    pub(crate) fn new(trust_domain: &str) -> Self {
        Self {
            root: format!("spiffe://{trust_domain}"),
        }
    }

    /// `None` if only bookkeeping changed.
    pub(crate) fn change(&self, command: &str, row: &RowChange) -> Option<Described> {
        match Table::of(&row.key)?.0 {
            Table::Entries => of("entry", row, |entry| self.entry(entry)),
            Table::Agents => of("agent", row, |agent| self.agent(agent, command)),
            Table::JoinTokens => of("join_token", row, join_token),
            Table::Authorities => of("authority", row, authority),
            Table::Intents => of("key_slot", row, key_slot),
            Table::BundleAuthorities => of("bundle_authority", row, |a| self.bundle_authority(a)),
            Table::FederatedBundles => of("federated_bundle", row, federated_bundle),
            Table::Relationships => of("federation", row, relationship),
            Table::DownstreamCas => of("downstream_ca", row, |ca| self.downstream_ca(ca)),
            Table::Children => of("downstream_cluster", row, |child| self.child(child)),
            Table::RetiredClusters => {
                of("retired_cluster", row, super::departments::retired_cluster)
            }
            Table::Members => of("member", row, member),
            Table::NodeTokens => of("node_token", row, node_token),
            Table::TokenLogins => of("token_login", row, token_login),
            Table::Swarms => of("swarm", row, |swarm| self.swarm(swarm)),
            Table::Revocations => of("revocation", row, |r| self.revocation(r)),
            Table::Departments => of("department", row, |d| department(&self.root, d)),
            Table::Estate => of("estate", row, |found| estate(&self.root, found)),
            Table::HostGroups => of(
                "host_group",
                row,
                |group: chancery_raft_store::model::HostGroup| {
                    (group.path.clone(), json!({"name": group.path}))
                },
            ),
            Table::Rotations => of("rotation", row, rotation),
            Table::Bindings => of("role_binding", row, binding),
            Table::SignIns => of("sign_in", row, sign_in),
            Table::Invitations => of("invitation", row, invitation),
            Table::Locks => of("lock", row, lock),
            Table::Sets => of("set", row, set),
            Table::SetMembers => set_member(row),
            Table::Meta => of("cluster", row, |found| {
                cluster(found, matches!(command, "set_clock" | "undo_clock_jump"))
            }),
            _ => None,
        }
    }

    /// The checkpoints that a row has gained, each with the downstream cluster that sent it.
    pub(super) fn new_checkpoints(
        &self,
        row: &RowChange,
    ) -> Vec<(Option<String>, AuditCheckpoint)> {
        let read = |bytes: &Option<Vec<u8>>| {
            let bytes = bytes.as_deref()?;
            match Table::of(&row.key)?.0 {
                Table::Members => Some((None, Member::decode(bytes).ok()?.audit_checkpoints)),
                Table::Children => {
                    let child = Child::decode(bytes).ok()?;
                    Some((Some(self.id(&child.path)), child.audit_checkpoints))
                }
                _ => None,
            }
        };
        let ((_, before), (from, after)) = (
            read(&row.before).unwrap_or_default(),
            read(&row.after).unwrap_or_default(),
        );
        let new = after
            .into_iter()
            .filter(|checkpoint| !before.contains(checkpoint));
        new.map(|checkpoint| (from.clone(), checkpoint)).collect()
    }

    fn id(&self, path: &str) -> String {
        [self.root.as_str(), path].concat()
    }

    fn entry(&self, entry: Entry) -> (String, EntryValue) {
        let redacted = |texts: &[String]| texts.iter().map(|text| redact::text(text)).collect();
        let selectors = selectors(&entry.selectors).into_iter();
        let value = EntryValue {
            spiffe_id: redact::owned(self.id(&entry.spiffe_path)),
            parent_id: redact::owned(self.id(&entry.parent_path)),
            selectors: selectors.map(redact::owned).collect(),
            admin: entry.admin,
            downstream: entry.downstream,
            dns_names: redacted(&entry.dns_names),
            claims: redacted(&entry.svid_values.claims),
            subject_fields: redacted(&entry.svid_values.subject),
            ip_addresses: redacted(&entry.svid_values.ip_addresses),
            federates_with: redacted(&entry.federates_with),
            x509_svid_ttl: entry.x509_svid_ttl,
            jwt_svid_ttl: entry.jwt_svid_ttl,
            wit_svid_ttl: entry.wit_svid_ttl,
            expires_at: entry.expires_at,
            store_svid: entry.store_svid,
            hint: redact::text(&entry.hint),
            disable_x509_svid_prefetch: entry.disable_x509_svid_prefetch,
            jwt_svid_include_jti: entry.jwt_svid_include_jti,
            revision: entry.revision_number,
        };
        (entry.id.into(), value)
    }

    /// A join token in its ID is used up.
    fn agent(&self, agent: Agent, command: &str) -> Named {
        let mut selectors = selectors(&agent.selectors);
        selectors.sort();
        let mut value = json!({
            "spiffe_id": self.id(&agent.path),
            "attestor": agent.attestation_type,
            "selectors": selectors,
            "banned": agent.is_banned_for_good(),
            "can_reattest": agent.can_reattest,
        });
        if command == "register_lasting_key" && !agent.lasting_key.is_empty() {
            value["lasting_key"] = hex::encode(&agent.lasting_key).into();
        }
        if command == "return_agent" {
            value["serial"] = json!(
                agent
                    .pending
                    .last()
                    .map_or(&agent.serial, |svid| &svid.serial)
            );
        }
        if let Some(seconds) = agent.return_within {
            value["return_within"] = seconds.into();
        }
        if let Some(origin) = &agent.origin {
            value["origin"] = origin.to_string().into();
        }
        if let Some(member) = &agent.member {
            value["member"] = json!({"cluster_id": member.cluster_id, "node": member.node_id, "removed": member.removed});
        }
        (
            self.id(&agent.path),
            in_department(value, &agent.department),
        )
    }

    fn bundle_authority(&self, authority: BundleAuthority) -> Named {
        let publisher = Some(&authority.publisher).filter(|path| !path.is_empty());
        let value = json!({
            "kind": authority.kind().as_str(),
            "fingerprint": fingerprint(&authority.der),
            "expires_at": authority.expires_at,
            "tainted": authority.tainted,
            "publisher": publisher.map(|path| self.id(path)),
            "upstream": authority.upstream,
        });
        (authority.id, value)
    }

    fn downstream_ca(&self, ca: DownstreamCa) -> Named {
        let value = json!({
            "serial": ca.serial,
            "spiffe_id": self.id(&ca.caller_path),
            "cluster_id": ca.cluster_id,
            "entry": ca.entry_id,
            "authority": ca.authority_id,
            "expires_at": ca.expires_at,
            "released": ca.released,
        });
        (ca.subject_key_id, value)
    }

    fn child(&self, child: Child) -> Named {
        let value = json!({
            "spiffe_id": self.id(&child.path),
            "cluster_id": child.cluster_id,
            "cluster_name": child.name,
            "version": child.version,
            "entry": child.entry_id,
        });
        (self.id(&child.path), value)
    }

    fn swarm(&self, swarm: Swarm) -> Named {
        let value = json!({
            "prefix": self.id(&swarm.prefix),
            "minters": swarm.minters,
            "kinds": swarm.kinds().map(AuthorityKind::as_str).collect::<Vec<_>>(),
            "ttl": swarm.ttl,
            "lifetime": swarm.lifetime,
            "max_live": swarm.max_live,
            "rate": swarm.rate,
            "depth": swarm.depth,
            "audiences": swarm.audiences,
            "resources": swarm.resources,
            "scopes": swarm.scopes,
            "require_bound_proofs": swarm.require_bound_proofs,
            "user_issuer": swarm.users.as_ref().map(|users| &users.issuer),
            "user_audience": swarm.users.as_ref().map(|users| &users.audience),
            "user_claim": swarm.users.as_ref().map(|users| &users.claim),
            "user_scopes": swarm.users.as_ref().map(|users| &users.scopes),
            "revoked": swarm.revoked,
            "revision": swarm.revision,
        });
        (swarm.name, value)
    }

    fn revocation(&self, revocation: Revocation) -> Named {
        let value = json!({
            "spiffe_id": self.id(&revocation.path),
            "until": revocation.until,
            "withdrawn": revocation.is_withdrawn(),
        });
        (self.id(&revocation.path), value)
    }
}

/// Compares the values of a row before and after.
fn of<M: Message + Default, V: Serialize>(
    object: &'static str,
    row: &RowChange,
    describe: impl Fn(M) -> (String, V),
) -> Option<Described> {
    let read = |bytes: &Option<Vec<u8>>| {
        let (name, value) = describe(M::decode(bytes.as_deref()?).ok()?);
        // Some rows describe themselves as null, because they do not count as an object yet.
        let json = to_raw_value(&value)
            .ok()
            .filter(|json| json.get() != "null");
        Some((name, json))
    };
    let ((old_name, before), (name, after)) = (
        read(&row.before).unwrap_or_default(),
        read(&row.after).unwrap_or_default(),
    );
    let name = if after.is_none() { old_name } else { name };
    let differs = before.as_deref().map(RawValue::get) != after.as_deref().map(RawValue::get);
    differs.then_some(Described {
        object,
        name,
        before,
        after,
    })
}

fn in_department(mut value: Value, department: &str) -> Value {
    if !department.is_empty() {
        value["department"] = department.into();
    }
    value
}

fn selectors(selectors: &[Selector]) -> Vec<String> {
    let text = |selector: &Selector| [&*selector.kind, ":", &*selector.value].concat();
    selectors.iter().map(text).collect()
}

/// A variant of an enum in lower case.
fn word(variant: impl std::fmt::Debug) -> String {
    format!("{variant:?}").to_lowercase()
}

fn set(set: Set) -> Named {
    let value = json!({"objects": set.objects, "revision": set.revision});
    (set.name, value)
}

/// An existing object that has joined a set.
fn set_member(row: &RowChange) -> Option<Described> {
    let object = SetObject::of_row_key(Table::of(&row.key)?.1)?;
    let value = |set: &Option<Vec<u8>>| {
        let name = String::from_utf8_lossy(set.as_ref()?);
        to_raw_value(&json!({"kind": object.kind(), "set": name})).ok()
    };
    Some(Described {
        object: "set_member",
        name: object.name(),
        before: value(&row.before),
        after: value(&row.after),
    })
}

fn join_token(token: JoinToken) -> Named {
    let mut value = json!({"expires_at": token.expires_at});
    if let Some(origin) = &token.origin {
        value["origin"] = origin.to_string().into();
    }
    if let Some(seconds) = token.return_within {
        value["return_within"] = seconds.into();
    }
    (
        join_token_name(&token.sha256),
        in_department(value, &token.department),
    )
}

fn invitation(invitation: Invitation) -> Named {
    let mut value = json!({
        "kind": invitation.kind().as_str(),
        "name": invitation.name,
        "inviter": invitation.inviter,
        "expires_at": invitation.expires_at,
        "count": invitation.count,
        "uses_left": invitation.uses_left(),
    });
    match invitation.kind() {
        Invited::Server => value["replaces"] = invitation.replaces.into(),
        Invited::Admin => {
            value["role"] = invitation.role().as_str().into();
            value["sign_in_ttl"] = invitation.sign_in_ttl.into();
        }
        Invited::Host | Invited::Department => {}
    }
    (
        Invitation::id_of(&invitation.sha256),
        in_department(value, &invitation.department),
    )
}

fn lock(lock: Lock) -> Named {
    let mut value = json!({
        "kind": lock.kind().as_str(),
        "owner": lock.owner().as_str(),
        "reason": lock.reason,
        "created_at": lock.created_at,
        "until": lock.until,
    });
    redact::value(&mut value);
    match lock.kind() {
        LockKind::Person => value["subject"] = json!(lock.target),
        _ => value["spiffe_id"] = json!(lock.target),
    }
    if lock.kind() == LockKind::Rekey {
        value["renew_before"] = lock.renew_before.into();
        value["refuse_before"] = lock.refuse_before.into();
        value["repeat_at"] = lock.repeat_at.into();
    }
    if lock.credentials_until > 0 {
        value["credentials_until"] = lock.credentials_until.into();
    }
    if let Some(cutoff) = lock.postponed_cutoff {
        value["postponed_cutoff"] = cutoff.into();
    }
    if !lock.closed.is_empty() {
        value["closed"] = lock.closed.iter().map(ToString::to_string).collect();
    }
    (lock.target, in_department(value, &lock.department))
}

fn node_token(token: NodeToken) -> Named {
    let value = json!({
        "expires_at": token.expires_at,
        "learner": !token.auto_promote,
        "replaces": token.replaces,
    });
    (join_token_name(&token.sha256), value)
}

fn authority(authority: Authority) -> Named {
    let public = match authority.certificate.is_empty() {
        true => &authority.public_key,
        false => &authority.certificate,
    };
    let mut value = json!({
        "kind": authority.kind().as_str(),
        "status": word(authority.status()),
        "tainted": authority.tainted,
        "fingerprint": fingerprint(public),
        "key_type": authority.key_type,
        "key_label": authority.key_label,
        "backend": authority.backend,
        "node": authority.node_id,
        "expires_at": authority.expires_at,
        "upstream_root": authority.upstream_root,
        "upstream_tainted": authority.upstream_tainted,
    });
    // Only if set, so that nodes of different versions record the same values during an upgrade.
    if authority.compromised {
        value["compromised"] = true.into();
    }
    if authority.downstream_waived {
        value["downstream_waived"] = true.into();
    }
    if authority.goal() != Goal::Keep {
        value["goal"] = word(authority.goal()).into();
    }
    (authority.id, value)
}

fn rotation(all: Rotations) -> Named {
    let exposed = all.removed.iter().filter(|server| server.keys_up_to > 0);
    let mut value =
        json!({"removed_servers_with_keys": Vec::from_iter(exposed.map(|server| server.node_id))});
    if let Some(owed) = &all.owed {
        value["stolen"] = json!({"node_ids": owed.node_ids, "agents": owed.agent_paths, "awaits_pin": owed.awaits_pin});
    }
    if let Some(last) = &all.last {
        value["last"] = json!({
            "number": last.sequence,
            "began_at": last.began_at,
            "reason": last.reason().as_str(),
            "retires": last.retires,
            "authorities": Vec::from_iter(last.authorities.iter().map(|name| &name.id)),
            "forced": last.is_forced(),
            "confirmed_servers": Vec::from_iter(last.confirmed.iter().map(|server| server.node_id)),
            "end": last.end().as_str(),
            "waived": last.waived,
        });
    }
    ("rotation".to_owned(), value)
}

/// A slot has a value while its key is being generated, or waits for a certificate.
fn key_slot(intent: KeyIntent) -> Named {
    if let Some(request) = &intent.request {
        let value = json!({"key_label": intent.key_label, "request": fingerprint(&request.csr)});
        return (intent.slot, value);
    }
    let value = json!({"key_label": intent.key_label, "node": intent.node_id});
    (
        intent.slot,
        if intent.node_id == 0 {
            Value::Null
        } else {
            value
        },
    )
}

fn federated_bundle(bundle: FederatedBundle) -> Named {
    let keys = |keys: &[BundleJwtKey]| -> Vec<Value> {
        let key = |key: &BundleJwtKey| json!({"key_id": key.key_id, "fingerprint": fingerprint(&key.public_key)});
        keys.iter().map(key).collect()
    };
    let roots = bundle.x509_authorities.iter();
    let value = json!({
        "x509_authorities": roots.map(|root| fingerprint(&root.certificate)).collect::<Vec<_>>(),
        "jwt_authorities": keys(&bundle.jwt_authorities),
        "wit_authorities": keys(&bundle.wit_authorities),
        "refresh_hint": bundle.refresh_hint,
        "sequence_number": bundle.sequence_number,
    });
    (bundle.trust_domain, value)
}

fn relationship(relationship: FederationRelationship) -> Named {
    let is_web = relationship.profile() == EndpointProfile::HttpsWeb;
    let url = redact::text(&relationship.endpoint_url);
    let mut value = json!({
        "endpoint_url": url,
        "profile": if is_web { "https_web" } else { "https_spiffe" },
        "endpoint_spiffe_id": relationship.endpoint_spiffe_id,
    });
    if url != relationship.endpoint_url {
        // So a change of the redacted part has an event too.
        value["endpoint_url_fingerprint"] =
            fingerprint(relationship.endpoint_url.as_bytes()).into();
    }
    (relationship.trust_domain, value)
}

fn member(member: Member) -> Named {
    let value = json!({
        "peer_address": member.peer_address,
        "api_address": member.api_address,
        "peer_key": hex::encode(&member.spki_sha256),
        "role": word(member.wanted()),
        "replaces": member.replaces,
        "version": member.version,
        "starts": member.boot,
    });
    (member.node_id.to_string(), value)
}

fn token_login(login: TokenLogin) -> Named {
    let value = json!({
        "node": login.attempt.map(|attempt| attempt.node_id),
        "refused": login.refusal.map(|refusal| refusal.why),
    });
    (login.serial, value)
}

fn cluster(cluster: Cluster, has_clock: bool) -> Named {
    let adopted = cluster.past_epochs.iter().filter(|past| past.keys_adopted);
    let mut value = json!({
        "trust_domain": cluster.trust_domain,
        "feature_level": cluster.feature_level,
        "issuance_mode": cluster.issuance_mode().as_str(),
        "authority_scope": cluster.authority_scope().as_str(),
        "adopted_keys_of": adopted.map(|past| &past.cluster_id).collect::<Vec<_>>(),
    });
    if cluster
        .past_epochs
        .last()
        .is_some_and(|past| past.returns_allowed)
    {
        value["returns_allowed"] = true.into();
    }
    if let Some(sequence) = cluster.hsm_backup_up_to {
        value["hsm_backup_up_to"] = sequence.into();
    }
    if has_clock {
        value["clock_ms"] = cluster.clock_ms.into();
    }
    // Commands before the founding leave a row with only the clock.
    let is_founded = !cluster.id.is_empty();
    (cluster.id, if is_founded { value } else { Value::Null })
}
