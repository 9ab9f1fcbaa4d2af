//! `ClusterSPIFFEID`: a rule that selects pods and renders one entry for each.

use std::collections::BTreeSet;

use chancery_raft_store::model::Entry;
use chancery_template::{PodData, PodTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::core::Selector;
use serde::Deserialize;
use serde_json::Value;

use crate::Settings;
use crate::entry::{self, Names};

/// Templates in one list. Each is rendered for every selected pod.
const TEMPLATES_MAX: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    #[serde(rename = "spiffeIDTemplate")]
    spiffe_id_template: String,
    ttl: String,
    jwt_ttl: String,
    dns_name_templates: Vec<String>,
    workload_selector_templates: Vec<String>,
    federates_with: Vec<String>,
    namespace_selector: LabelSelector,
    pod_selector: LabelSelector,
    admin: bool,
    downstream: bool,
    #[serde(rename = "autoPopulateDNSNames")]
    auto_populate_dns_names: bool,
    fallback: bool,
    hint: String,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Rule {
    pub(crate) namespaces: Selector,
    pub(crate) pods: Selector,
    /// Applies only to pods without an entry from another rule.
    pub(crate) is_fallback: bool,
    spiffe_id: PodTemplate,
    dns_names: Vec<PodTemplate>,
    selectors: Vec<PodTemplate>,
    has_service_names: bool,
    /// The fields that are the same for all pods.
    base: Entry,
}

impl Rule {
    /// The entry of an earlier spec, without the rights that this one lacks. A pod's author can make
    /// this spec fail, and must gain nothing by that.
    pub(crate) fn limit(&self, mut entry: Entry) -> Entry {
        entry.admin &= self.base.admin;
        entry.downstream &= self.base.downstream;
        let kept = entry
            .svid_values
            .common(&self.base.svid_values, str::to_owned);
        entry.svid_values = kept.into();
        entry
    }

    pub(crate) fn parse(spec: &Value) -> Result<Self, String> {
        let svid_values = crate::svid_values::parse(spec)?.into();
        let spec = Spec::deserialize(spec).map_err(|error| error.to_string())?;
        let template = |field: &str, source: &str| {
            PodTemplate::parse(source).map_err(|e| format!("{field}: {e}"))
        };
        let templates = |field: &str, sources: &[String]| match sources.len() {
            ..=TEMPLATES_MAX => sources
                .iter()
                .map(|source| template(field, source))
                .collect(),
            _ => Err(format!("{field}: at most {TEMPLATES_MAX} are allowed")),
        };
        let selector = |field: &str, given: LabelSelector| {
            Selector::try_from(given).map_err(|e| format!("{field}: {e}"))
        };
        Ok(Self {
            namespaces: selector("namespaceSelector", spec.namespace_selector)?,
            pods: selector("podSelector", spec.pod_selector)?,
            is_fallback: spec.fallback,
            spiffe_id: template("spiffeIDTemplate", &spec.spiffe_id_template)?,
            dns_names: templates("dnsNameTemplates", &spec.dns_name_templates)?,
            selectors: templates(
                "workloadSelectorTemplates",
                &spec.workload_selector_templates,
            )?,
            has_service_names: spec.auto_populate_dns_names,
            base: Entry {
                x509_svid_ttl: entry::seconds("ttl", &spec.ttl)?,
                jwt_svid_ttl: entry::seconds("jwtTtl", &spec.jwt_ttl)?,
                federates_with: entry::trust_domains(&spec.federates_with)?.into(),
                admin: spec.admin,
                downstream: spec.downstream,
                hint: spec.hint.into(),
                svid_values,
                ..Entry::default()
            },
        })
    }

    /// The entry of a pod on `node` that is an endpoint of `services`.
    pub(crate) fn render<'a>(
        &self,
        settings: &Settings,
        pod: &Value,
        node: &Value,
        services: impl Iterator<Item = &'a str>,
    ) -> Result<Entry, String> {
        let domain = &settings.cluster_domain;
        let data = PodData {
            trust_domain: settings.trust_domain.as_str(),
            cluster_name: &settings.name,
            cluster_domain: domain,
            pod,
            node,
        };
        let render = |field: &str, template: &PodTemplate| {
            template.render(&data).map_err(|e| format!("{field}: {e}"))
        };
        let render_all = |field: &str, templates: &[PodTemplate]| -> Result<_, _> {
            templates
                .iter()
                .map(|template| render(field, template))
                .collect()
        };
        let mut names = Names {
            spiffe_id: render("spiffeIDTemplate", &self.spiffe_id)?,
            parent_id: render("parent_id_template", &settings.parent_id)?,
            selectors: render_all("workloadSelectorTemplates", &self.selectors)?,
            dns_names: render_all("dnsNameTemplates", &self.dns_names)?,
        };
        let metadata = |field: &str| pod["metadata"][field].as_str().unwrap_or_default();
        names
            .selectors
            .push(format!("k8s:pod-uid:{}", metadata("uid")));
        if self.has_service_names {
            let namespace = metadata("namespace");
            // A service name has no dots. With them, the author of an EndpointSlice could claim any name.
            let services = services.filter(|name| !name.contains('.'));
            names
                .dns_names
                .extend(BTreeSet::from_iter(services.flat_map(|name| {
                    let qualified = format!("{name}.{namespace}");
                    [
                        name.to_owned(),
                        format!("{qualified}.svc"),
                        format!("{qualified}.svc.{domain}"),
                        qualified,
                    ]
                })));
        }
        entry::build(settings, names, &self.base)
    }
}
