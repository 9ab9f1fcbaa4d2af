//! `ClusterStaticEntry`: one registration entry as it is written.

use chancery_raft_store::model::Entry;
use serde::Deserialize;
use serde_json::Value;

use crate::Settings;
use crate::entry::{self, Names};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    #[serde(rename = "spiffeID")]
    spiffe_id: String,
    #[serde(rename = "parentID")]
    parent_id: String,
    selectors: Vec<String>,
    federates_with: Vec<String>,
    #[serde(rename = "x509SVIDTTL")]
    x509_svid_ttl: String,
    #[serde(rename = "jwtSVIDTTL")]
    jwt_svid_ttl: String,
    dns_names: Vec<String>,
    hint: String,
    admin: bool,
    downstream: bool,
    #[serde(rename = "storeSVID")]
    store_svid: bool,
}

pub(crate) fn parse(settings: &Settings, spec: &Value) -> Result<Entry, String> {
    let svid_values = crate::svid_values::parse(spec)?.into();
    let spec = Spec::deserialize(spec).map_err(|error| error.to_string())?;
    let base = Entry {
        x509_svid_ttl: entry::seconds("x509SVIDTTL", &spec.x509_svid_ttl)?,
        jwt_svid_ttl: entry::seconds("jwtSVIDTTL", &spec.jwt_svid_ttl)?,
        federates_with: entry::trust_domains(&spec.federates_with)?.into(),
        admin: spec.admin,
        downstream: spec.downstream,
        store_svid: spec.store_svid,
        hint: spec.hint.into(),
        svid_values,
        ..Entry::default()
    };
    let Spec {
        spiffe_id,
        parent_id,
        selectors,
        dns_names,
        ..
    } = spec;
    entry::build(
        settings,
        Names {
            spiffe_id,
            parent_id,
            selectors,
            dns_names,
        },
        &base,
    )
}
