//! Relationships from flags or from a file.
//!
//! The file is Go's JSON of SPIRE's own struct: `{"federationRelationships": [...]}`, with fields
//! named as the flags. It includes the bundle itself: PEM as a string, a SPIFFE bundle document as
//! an object.

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::input::{self, UnknownFields};
use chancery_api::spire::api::types::federation_relationship::BundleEndpointProfile;
use chancery_api::spire::api::types::{
    Bundle, FederationRelationship, HttpsWebProfile, HttpsspiffeProfile,
};
use chancery_identity::id::SpiffeId;
use clap::Args;
use serde::Deserialize;
use serde_json::Value;

use crate::bundle_file::{self, Form};

/// The fields of a relationship, or a file with several.
#[derive(Debug, Args)]
pub(super) struct Fields {
    /// JSON file with relationships, instead of the other flags; - reads standard input
    #[arg(
        long,
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    data: String,
    /// Name of the trust domain to federate with; required without -data
    #[arg(
        long = "trustDomain",
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    trust_domain: String,
    /// Where the trust domain publishes its bundle (https); required without -data
    #[arg(
        long = "bundleEndpointURL",
        value_name = "URL",
        default_value = "",
        hide_default_value = true
    )]
    bundle_endpoint_url: String,
    /// How the endpoint is authenticated: https_web or https_spiffe; required without -data
    #[arg(
        long = "bundleEndpointProfile",
        value_name = "PROFILE",
        default_value = "",
        hide_default_value = true
    )]
    bundle_endpoint_profile: String,
    /// SPIFFE ID of the endpoint; with https_spiffe only
    #[arg(
        long = "endpointSpiffeID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    endpoint_spiffe_id: String,
    /// File with the trust domain's first bundle
    #[arg(
        long = "trustDomainBundlePath",
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    trust_domain_bundle_path: String,
    /// Format of that bundle, pem or spiffe
    #[arg(
        long = "trustDomainBundleFormat",
        value_name = "FORM",
        default_value = "pem"
    )]
    trust_domain_bundle_format: String,
}

/// Fields of a relationship in a file.
const FIELDS: [&str; 6] = [
    "trustDomain",
    "bundleEndpointURL",
    "bundleEndpointProfile",
    "endpointSPIFFEID",
    "trustDomainBundle",
    "trustDomainBundleFormat",
];

#[derive(Deserialize, Default)]
#[serde(default)]
struct File {
    federationrelationships: Vec<Value>,
}

/// One relationship of a file. Names are in lower case, see [`input::go_names`].
#[derive(Deserialize, Default)]
#[serde(default)]
struct Record {
    trustdomain: String,
    bundleendpointurl: String,
    bundleendpointprofile: String,
    endpointspiffeid: String,
    trustdomainbundle: Option<Value>,
    trustdomainbundleformat: String,
}

impl Fields {
    /// The relationships of the flags or the file. Errors and their order are SPIRE's.
    pub(super) fn relationships(
        &self,
        host: &mut Host<'_>,
    ) -> Result<Vec<FederationRelationship>, CliError> {
        let mut warnings = Vec::new();
        let relationships = self.read(host, &mut warnings);
        input::refuse_or_warn(&warnings, host)?;
        relationships
    }

    fn read(
        &self,
        host: &mut Host<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<FederationRelationship>, CliError> {
        if self.data.is_empty() {
            let relationship = self.relationship(warnings)?;
            return Ok(vec![relationship]);
        }
        let others = [
            &self.trust_domain,
            &self.bundle_endpoint_url,
            &self.bundle_endpoint_profile,
            &self.endpoint_spiffe_id,
            &self.trust_domain_bundle_path,
        ];
        if self.trust_domain_bundle_format != "pem" || others.iter().any(|text| !text.is_empty()) {
            return Err(CliError::Flags(
                "cannot use other flags to specify relationship fields when 'data' flag is set",
            ));
        }
        of_json(&input::file_or_standard_input(&self.data, host)?, warnings)
    }

    fn relationship(&self, warnings: &mut Vec<String>) -> Result<FederationRelationship, CliError> {
        let record = Record {
            trustdomain: self.trust_domain.clone(),
            bundleendpointurl: self.bundle_endpoint_url.clone(),
            bundleendpointprofile: self.bundle_endpoint_profile.clone(),
            endpointspiffeid: self.endpoint_spiffe_id.clone(),
            trustdomainbundle: None,
            trustdomainbundleformat: String::new(),
        };
        let (mut relationship, trust_domain) = record.without_bundle()?;
        if !self.trust_domain_bundle_path.is_empty() {
            let bytes = input::file(&self.trust_domain_bundle_path)
                .map_err(CliError::during("cannot read bundle file"))?;
            let form = Form::named(&self.trust_domain_bundle_format)?;
            relationship.trust_domain_bundle = Some(
                bundle_file::read(&bytes, form, &trust_domain, warnings)
                    .map_err(CliError::during("cannot parse bundle file"))?,
            );
        }
        Ok(relationship)
    }
}

/// Parses a file.
///
/// # Errors
/// [`CliError::While`] with the position of an invalid relationship, from 0.
pub(super) fn of_json(
    bytes: &[u8],
    warnings: &mut Vec<String>,
) -> Result<Vec<FederationRelationship>, CliError> {
    let unusable = |error: serde_json::Error| {
        CliError::during("failed to parse JSON")(CliError::Message(error.to_string()))
    };
    // Not at every depth: the names in a bundle must not change.
    let file: File = input::object(bytes)
        .and_then(|value| serde_json::from_value(input::go_names(value)))
        .map_err(unusable)?;
    let mut unknown = UnknownFields::default();
    for (at, relationship) in file.federationrelationships.iter().enumerate() {
        unknown.note(relationship, at + 1, &FIELDS);
    }
    warnings.extend(unknown.warnings(|_| None));
    if file.federationrelationships.is_empty() {
        warnings.push("the file has no \"federationRelationships\"".to_owned());
    }
    let records: Vec<Record> = file
        .federationrelationships
        .into_iter()
        .map(|value| serde_json::from_value(input::go_names(value)))
        .collect::<Result<_, _>>()
        .map_err(unusable)?;
    let relationships = records.into_iter().enumerate().map(|(at, record)| {
        record
            .relationship(warnings)
            .map_err(|error| CliError::While {
                doing: format!("could not parse item {at}"),
                source: Box::new(error),
            })
    });
    relationships.collect()
}

impl Record {
    fn relationship(self, warnings: &mut Vec<String>) -> Result<FederationRelationship, CliError> {
        let (mut relationship, trust_domain) = self.without_bundle()?;
        if let Some(bundle) = self.trustdomainbundle {
            relationship.trust_domain_bundle = Some(
                embedded(
                    bundle,
                    &self.trustdomainbundleformat,
                    &trust_domain,
                    warnings,
                )
                .map_err(CliError::during("cannot parse bundle raw message"))?,
            );
        }
        Ok(relationship)
    }

    /// The relationship without its bundle, and the trust domain of that bundle.
    fn without_bundle(&self) -> Result<(FederationRelationship, String), CliError> {
        if self.trustdomain.is_empty() {
            return Err(CliError::Flags("trust domain is required"));
        }
        if self.bundleendpointurl.is_empty() {
            return Err(CliError::Flags("bundle endpoint URL is required"));
        }
        let mut bundle_of = self.trustdomain.clone();
        let profile = match &*self.bundleendpointprofile {
            "https_web" => BundleEndpointProfile::HttpsWeb(HttpsWebProfile {}),
            "https_spiffe" => {
                if self.endpointspiffeid.is_empty() {
                    return Err(CliError::Flags(
                        "endpoint SPIFFE ID is required if 'https_spiffe' endpoint profile is set",
                    ));
                }
                let id = SpiffeId::parse(&self.endpointspiffeid)
                    .map_err(CliError::from)
                    .map_err(CliError::during("cannot parse bundle endpoint SPIFFE ID"))?;
                bundle_of = id.trust_domain_name().to_owned();
                BundleEndpointProfile::HttpsSpiffe(HttpsspiffeProfile {
                    endpoint_spiffe_id: self.endpointspiffeid.clone(),
                })
            }
            other => {
                return Err(CliError::Message(format!(
                    "unknown bundle endpoint profile type: {other:?}"
                )));
            }
        };
        let relationship = FederationRelationship {
            trust_domain: self.trustdomain.clone(),
            bundle_endpoint_url: self.bundleendpointurl.clone(),
            trust_domain_bundle: None,
            bundle_endpoint_profile: Some(profile),
        };
        Ok((relationship, bundle_of))
    }
}

fn embedded(
    bundle: Value,
    form: &str,
    trust_domain: &str,
    warnings: &mut Vec<String>,
) -> Result<Bundle, CliError> {
    let (form, bytes) = match (form, bundle) {
        ("pem", Value::String(pem)) => (Form::Pem, pem.into_bytes()),
        ("pem", _) => {
            return Err(CliError::Flags("failed to unmarshal json: PEM is a string"));
        }
        ("spiffe", document) => (Form::Spiffe, document.to_string().into_bytes()),
        (other, _) => {
            return Err(CliError::Message(format!(
                "bundle format {other:?} is unsupported"
            )));
        }
    };
    bundle_file::read(&bytes, form, trust_domain, warnings)
}
