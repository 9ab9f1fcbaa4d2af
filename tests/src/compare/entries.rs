//! Creates entries through an admin socket of Chancery or SPIRE.

use anyhow::ensure;
use chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types::{Entry, Selector, Spiffeid};
use tonic::transport::Channel;

/// An entry for the processes of the user `uid`.
pub(super) fn entry(parent: &str, path: &str, uid: u32) -> Entry {
    Entry {
        parent_id: Some(id(parent)),
        spiffe_id: Some(id(path)),
        selectors: vec![Selector {
            r#type: "unix".into(),
            value: format!("uid:{uid}"),
        }],
        ..Default::default()
    }
}

pub(super) fn id(path: &str) -> Spiffeid {
    Spiffeid {
        trust_domain: "example.org".into(),
        path: path.into(),
    }
}

/// Succeeds also for entries that exist already.
pub(super) async fn create(admin: Channel, entries: Vec<Entry>) -> anyhow::Result<()> {
    let request = BatchCreateEntryRequest {
        entries,
        output_mask: None,
    };
    let created = EntryClient::new(admin).batch_create_entry(request).await?;
    for result in created.into_inner().results {
        ensure!(result.entry.is_some(), "no entry: {:?}", result.status);
    }
    Ok(())
}
