//! `[node_attestors.aws_iid]`, `[node_attestors.gcp_iit]` and `[node_attestors.azure_imds]`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use chancery_attest::aws_iid::{self, AccessKey, Organization};
use chancery_attest::azure_imds::{self, TenantSettings};
use chancery_attest::cloud::Endpoint;
use chancery_attest::gcp_iit;
use chancery_config::WhenAbsent::{Absent, Required};
use chancery_config::{
    ConfigFile, DAY, Key, Kind, MINUTE, boolean, duration, integer, key, one_of, other, path,
    tables, text, texts,
};
use chancery_template::Method;
use toml::Value;

use super::{agent_path, or};

const ITEMS_MAX: usize = 4_096;
const URL: &str = "`https` URL";

#[rustfmt::skip]
const TENANT_KEYS: &[Key] = &[
    key("domain", Kind::Text { bytes_max: 253 }, Required, "Domain of the tenant, as its agents send it."),
    key("app_id", Kind::Text { bytes_max: 128 }, Absent("`AZURE_CLIENT_ID`"), "Application or managed identity as which the server reads the tenant's machines."),
    key("app_secret_file", Kind::Path, Absent("none"), "File with the application's client secret."),
    key("token_path", Kind::Path, Absent("none"), "File with a federated token, instead of a secret."),
    key("allowed_vm_tags", Kind::Texts { items_max: 256 }, Absent("none"), "Tags of the machine that become selectors."),
    key("restrict_to_subscriptions", Kind::Texts { items_max: ITEMS_MAX }, Absent("all"), "Subscriptions whose machines may attest."),
];

fn endpoint(value: Value) -> Result<Endpoint, String> {
    Ok(Endpoint::parse(value.as_str().unwrap_or_default())?)
}

#[rustfmt::skip]
pub(super) fn aws_iid(file: &mut ConfigFile) -> Option<(aws_iid::Settings, Option<PathBuf>)> {
    const ACCOUNTS: &str = "node_attestors.aws_iid.allowed_account_ids";
    let partition = or(file, "node_attestors.aws_iid.partition", || one_of(&aws_iid::PARTITIONS), "`\"aws\"`",
        "Partition of the roles that the server assumes, and of the organization. The section, even if empty, enables [`aws_iid`](reference/node-attestation.md#aws_iid).");
    let id = file.optional("node_attestors.aws_iid.access_key_id", text(128), "credentials of the environment or the instance",
        "Access key with which the server calls AWS.");
    let secret_file = file.optional("node_attestors.aws_iid.secret_access_key_file", path(), "required with `access_key_id`",
        "File with its secret. Read again every minute.");
    let assume_role = file.optional("node_attestors.aws_iid.assume_role", text(512), "none",
        "Name of a role that the server assumes in the account of each instance.");
    let allowed_account_ids: Vec<String> = file.optional(ACCOUNTS, texts(ITEMS_MAX), "this or `verify_organization` is required with `assume_role` ([defaults](reference/configuration.md#defaults))",
        "The only accounts whose instances may attest. `\"*\"` stands for every AWS account.").unwrap_or_default();
    let skip_block_device = or(file, "node_attestors.aws_iid.skip_block_device", boolean, "`false`",
        "Skips the check that the instance still has its first root volume.");
    let account_ids_for_local_validation = or(file, "node_attestors.aws_iid.account_ids_for_local_validation", || texts(ITEMS_MAX), "`[]`",
        "Accounts for which that check is skipped. This is not an allow list.");
    let disable_instance_profile_selectors = or(file, "node_attestors.aws_iid.disable_instance_profile_selectors", boolean, "`false`",
        "Omits the selectors `iamrole`, so that the server does not call IAM.");
    let agent_path = agent_path(file, "node_attestors.aws_iid.agent_path_template", Method::AwsIid,
        "`\"/{{ .PluginName }}/{{ .AccountID }}/{{ .Region }}/{{ .InstanceID }}\"`");
    let certificates = file.optional("node_attestors.aws_iid.certificates_path", path(), "AWS's certificate of each region",
        "PEM file with the certificates that sign instance identity documents, for regions that this version does not know. Replaces all built-in ones.");
    let endpoint = file.optional("node_attestors.aws_iid.endpoint", other(URL, endpoint), "[AWS's endpoints](reference/node-attestation.md#endpoints-of-aws)",
        "One URL for EC2, IAM, STS and Organizations.");
    let organization = organization(file);
    if !file.has_section("node_attestors.aws_iid") {
        return None;
    }
    if id.is_some() != secret_file.is_some() {
        file.report("node_attestors.aws_iid.secret_access_key_file", "set both access_key_id and secret_access_key_file, or neither");
    }
    let is_account = |id: &str| id == aws_iid::ANY_ACCOUNT || id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_digit());
    if let Some(id) = allowed_account_ids.iter().find(|id| !is_account(id)) {
        file.report(ACCOUNTS, format!("{id:?} is not an account ID; use 12 digits, or \"*\""));
    }
    let access_key = id.zip(secret_file).map(|(id, secret_file)| AccessKey { id, secret_file });
    let settings = aws_iid::Settings {
        access_key, assume_role, allowed_account_ids, partition, endpoint, skip_block_device, account_ids_for_local_validation,
        disable_instance_profile_selectors, organization, agent_path: agent_path?,
    };
    Some((settings, certificates))
}

#[rustfmt::skip]
fn organization(file: &mut ConfigFile) -> Option<Organization> {
    const SECTION: &str = "node_attestors.aws_iid.verify_organization";
    let list = file.optional("node_attestors.aws_iid.verify_organization.account_list_file", path(), "none",
        "JSON array with the IDs of the only accounts that may attest. Read again every minute.");
    let account = file.optional("node_attestors.aws_iid.verify_organization.management_account_id", text(12), "none",
        "Instead of the file: only the active accounts of this account's organization may attest.");
    let role = file.optional("node_attestors.aws_iid.verify_organization.assume_org_role", text(512), "required with `management_account_id`",
        "Name of a role in that account that may call `organizations:ListAccounts`.");
    let ttl = or(file, "node_attestors.aws_iid.verify_organization.org_account_map_ttl", || duration(MINUTE, 30 * DAY), "`\"3m\"`",
        "How long an account counts as active after AWS has [listed](reference/node-attestation.md#accounts-of-an-organization) it. Has no effect on the file.");
    match (file.has_section(SECTION), list, account, role) {
        (false, ..) => None,
        (_, Some(list), None, None) => Some(Organization::File(list)),
        (_, None, Some(account), Some(role)) => Some(Organization::Api { account, role, ttl }),
        _ => {
            file.report(SECTION, "set either account_list_file, or both management_account_id and assume_org_role");
            None
        }
    }
}

#[rustfmt::skip]
pub(super) fn gcp_iit(file: &mut ConfigFile) -> Option<gcp_iit::Settings> {
    const PROJECTS: &str = "node_attestors.gcp_iit.projectid_allow_list";
    let projects: Option<Vec<String>> = file.optional(PROJECTS, texts(ITEMS_MAX), "required for [`gcp_iit`](reference/node-attestation.md#gcp_iit)",
        "Projects whose instances may attest.");
    let use_instance_metadata = or(file, "node_attestors.gcp_iit.use_instance_metadata", boolean, "`false`",
        "Whether the server reads tags, labels and metadata of the instance from the Compute Engine API, for selectors.");
    let allowed_label_keys = or(file, "node_attestors.gcp_iit.allowed_label_keys", || texts(256), "`[]`",
        "Labels that become selectors.");
    let allowed_metadata_keys = or(file, "node_attestors.gcp_iit.allowed_metadata_keys", || texts(256), "`[]`",
        "Metadata that become selectors.");
    let max_metadata_value_size = or(file, "node_attestors.gcp_iit.max_metadata_value_size", || integer(1, 4_096), "`128`",
        "A longer value of these metadata fails the attestation, in bytes.");
    let service_account_file = file.optional("node_attestors.gcp_iit.service_account_file", path(), "`GOOGLE_APPLICATION_CREDENTIALS`, or the server's instance",
        "Key file of a service account with the permission `compute.instances.get`.");
    let agent_path = agent_path(file, "node_attestors.gcp_iit.agent_path_template", Method::GcpIit,
        "`\"/{{ .PluginName }}/{{ .ProjectID }}/{{ .InstanceID }}\"`");
    let certificates_url = or(file, "node_attestors.gcp_iit.certificates_url", || other(URL, endpoint), "`\"https://www.googleapis.com/oauth2/v1/certs\"`",
        "The certificates that sign identity tokens. Read again every five minutes.");
    let compute_endpoint = or(file, "node_attestors.gcp_iit.compute_endpoint", || other(URL, endpoint), "`\"https://compute.googleapis.com\"`",
        "The Compute Engine API.");
    if !file.has_section("node_attestors.gcp_iit") {
        return None;
    }
    // A token without claims about an instance has an empty project.
    let projects = projects.filter(|projects| !projects.is_empty() && !projects.contains(&String::new()));
    Some(gcp_iit::Settings {
        projectid_allow_list: file.needed(PROJECTS, projects, "is required, with at least one project")?,
        use_instance_metadata, allowed_label_keys, allowed_metadata_keys, max_metadata_value_size, service_account_file,
        certificates_url, compute_endpoint, agent_path: agent_path?,
    })
}

#[rustfmt::skip]
pub(super) fn azure_imds(file: &mut ConfigFile) -> Option<(azure_imds::Settings, Option<PathBuf>)> {
    const TENANTS: &str = "node_attestors.azure_imds.tenants";
    let tenants: Vec<TenantSettings> = or(file, TENANTS, || tables(256, TENANT_KEYS), "`[]`",
        "Tenants whose machines attest by [`azure_imds`](reference/node-attestation.md#azure_imds).");
    let allowed_metadata_domains = or(file, "node_attestors.azure_imds.allowed_metadata_domains", || texts(64), "`[\"metadata.azure.com\"]`",
        "The certificate that signs a document must be for one of these domains or a subdomain.");
    let roots = file.optional("node_attestors.azure_imds.trust_bundle_path", path(), "none",
        "PEM file with further roots of that certificate. Read when the server starts.");
    let agent_path = agent_path(file, "node_attestors.azure_imds.agent_path_template", Method::AzureImds,
        "`\"/{{ .PluginName }}/{{ .TenantID }}/{{ .SubscriptionID }}/{{ .VMID }}\"`");
    let ca_issuers_host = or(file, "node_attestors.azure_imds.ca_issuers_host", || text(260), "`\"www.microsoft.com\"`",
        "The only host from which the server downloads the intermediate of that certificate.");
    let login_endpoint = or(file, "node_attestors.azure_imds.login_endpoint", || other(URL, endpoint), "`\"https://login.microsoftonline.com\"`",
        "Microsoft Entra ID.");
    let management_endpoint = or(file, "node_attestors.azure_imds.management_endpoint", || other(URL, endpoint), "`\"https://management.azure.com\"`",
        "Azure Resource Manager.");
    if !file.has_section("node_attestors.azure_imds") {
        return None;
    }
    if !file.has_problem(TENANTS) {
        file.check(TENANTS, check_tenants(&tenants));
    }
    let settings = azure_imds::Settings {
        tenants, allowed_metadata_domains, ca_issuers_host, login_endpoint, management_endpoint, agent_path: agent_path?,
    };
    Some((settings, roots))
}

fn check_tenants(tenants: &[TenantSettings]) -> Result<(), String> {
    let mut domains = BTreeSet::new();
    for tenant in tenants {
        let why = match (&tenant.app_id, &tenant.app_secret_file, &tenant.token_path) {
            _ if !domains.insert(&tenant.domain) => "is listed twice",
            (_, Some(_), Some(_)) => "has both app_secret_file and token_path; remove one",
            (None, Some(_), _) | (None, _, Some(_)) => "needs app_id",
            _ => continue,
        };
        return Err(format!("tenant {:?} {why}", tenant.domain));
    }
    if tenants.is_empty() {
        Err("must have at least one tenant".into())
    } else {
        Ok(())
    }
}
