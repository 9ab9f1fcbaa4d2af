//! Finds the downstream entry for this node at the upstream servers and gets an SVID of it.

use chancery_api::spire::api::server::entry::v1::GetAuthorizedEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::types;
use chancery_base::environment;
use chancery_client::credentials::{self, Svid};
use chancery_client::servers::{self, Servers};
use chancery_client::wire;
use tonic::Code;

use super::super::call::trouble;
use crate::upstream::UpstreamError;

/// Largest list of entries.
const ENTRIES_BYTES_MAX: usize = 64 << 20;
/// Requested fields.
const MASK: types::EntryMask = types::EntryMask {
    spiffe_id: true,
    parent_id: false,
    selectors: false,
    x509_svid_ttl: false,
    federates_with: false,
    admin: false,
    downstream: true,
    expires_at: false,
    dns_names: false,
    revision_number: false,
    store_svid: false,
    jwt_svid_ttl: false,
    wit_svid_ttl: false,
    hint: false,
    created_at: true,
    additional_attributes: false,
    svid_values: false,
};

/// Finds the downstream entry below `agent` (a SPIFFE ID), and gets an SVID of it signed. `servers`
/// must authenticate as that agent.
///
/// # Errors
/// There is no such entry, or the servers do not sign now.
pub(super) async fn sign(servers: &Servers, agent: &str) -> Result<Svid, UpstreamError> {
    let entries = servers.call(|channel| async move {
        let mut client = EntryClient::new(channel).max_decoding_message_size(ENTRIES_BYTES_MAX);
        let request = GetAuthorizedEntriesRequest {
            output_mask: Some(MASK),
        };
        client.get_authorized_entries(request).await
    });
    let entries = entries.await.map_err(|status| trouble(&status))?;
    let entries = entries.into_inner().entries;
    let entry = downstream(&entries).ok_or_else(|| missing(agent))?;

    let requested = credentials::generate();
    let requested = requested.map_err(|e| UpstreamError::Unusable(format!("no key: {e}")))?;
    let request = api::BatchNewX509svidRequest {
        params: vec![api::NewX509svidParams {
            entry_id: entry.id.clone(),
            csr: requested.csr.clone(),
        }],
    };
    let signed = servers.call(|channel| {
        let request = servers::request(request.clone());
        async move { SvidClient::new(channel).batch_new_x509svid(request).await }
    });
    let signed = signed.await.map_err(|status| trouble(&status))?;
    let result = signed.into_inner().results.into_iter().next();
    let result = result.unwrap_or_default();
    let said = result.status.unwrap_or_default();
    let svid = result.svid.filter(|_| said.code == Code::Ok as i32);
    let svid = svid.ok_or_else(|| {
        UpstreamError::Refused(format!(
            "no X.509-SVID for its entry {}: {}",
            entry.id, said.message
        ))
    })?;
    Ok(wire::svid(svid, requested.key, environment::now()))
}

/// The oldest one, so that a further entry changes nothing.
fn downstream(entries: &[types::Entry]) -> Option<&types::Entry> {
    let downstream = entries.iter().filter(|entry| entry.downstream);
    downstream.min_by_key(|entry| (entry.created_at, &entry.id))
}

fn missing(agent: &str) -> UpstreamError {
    let domain = agent.trim_start_matches("spiffe://");
    let domain = domain.split('/').next().unwrap_or_default();
    UpstreamError::Refused(format!(
        "this node attested as {agent}, but no downstream entry has that parent ID; create one at the parent: \
         `chancery entry create -parentID {agent} -spiffeID spiffe://{domain}/<name of this cluster> \
         -selector chancery:node -downstream`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: &str, downstream: bool, created_at: i64) -> types::Entry {
        types::Entry {
            id: id.into(),
            downstream,
            created_at,
            ..types::Entry::default()
        }
    }

    #[test]
    fn downstream_returns_oldest_entry() {
        let mut entries = vec![
            entry("workload", false, 1),
            entry("c", true, 5),
            entry("b", true, 3),
            entry("a", true, 3),
        ];
        for _ in 0..entries.len() {
            entries.rotate_left(1);
            assert_eq!(downstream(&entries).map(|e| e.id.as_str()), Some("a"));
        }
        assert!(downstream(&entries[..0]).is_none());
        assert!(downstream(&[entry("workload", false, 1)]).is_none());
    }

    #[test]
    fn missing_names_command() {
        let text = missing("spiffe://example.org/spire/agent/x509pop/ab").to_string();
        let command = "chancery entry create -parentID spiffe://example.org/spire/agent/x509pop/ab -spiffeID \
                       spiffe://example.org/<name of this cluster> -selector chancery:node -downstream";
        assert!(text.contains(command), "{text}");
    }
}
