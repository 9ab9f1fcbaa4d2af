//! `aws_iid`, `gcp_iit` and `azure_imds`. OpenSSL signs the evidence with test keys.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::attest::NodeAttestor as _;
use chancery_client::attest::aws_iid::AwsIid;
use chancery_client::attest::azure_imds::AzureImds;
use chancery_client::attest::gcp_iit::GcpIit;
use chancery_client::attest::metadata::Metadata;
use serde_json::{Value, json};

use super::stand_in::{StandIn, response};
use super::{USED, altered, attest, expect, run_agent, selectors, shell, start};

const NEW_KEYS: &str = "for name in cloud other; do openssl req -x509 -newkey rsa:2048 -nodes -keyout $name.key -out $name.pem -subj /CN=$name; done";
pub(super) const ACCOUNT: &str = "111111111111";

pub(super) fn metadata(stand_in: &StandIn) -> anyhow::Result<Metadata> {
    Metadata::parse(&stand_in.address).map_err(anyhow::Error::msg)
}

/// The text after `start`, up to a character that separates the parts of a request.
pub(super) fn after<'a>(request: &'a str, start: &str) -> Option<&'a str> {
    request
        .split_once(start)?
        .1
        .split(['&', ' ', '/', '\r'])
        .next()
}

/// The metadata service of an instance; it requires IMDSv2. As at AWS, the PKCS#7 is BER.
pub(super) async fn ec2_instance(
    dir: &Path,
    signer: &str,
    account: &str,
    id: &str,
) -> anyhow::Result<StandIn> {
    let document = json!({"accountId": account, "instanceId": id, "region": "eu-west-1", "availabilityZone": "eu-west-1a", "imageId": "ami-1"}).to_string();
    let sign = |command: String| {
        shell(
            dir,
            &format!("printf %s '{document}' | openssl {command} | base64"),
        )
    };
    let rsa2048 = sign(format!(
        "cms -sign -nodetach -stream -binary -nocerts -outform der -md sha256 -signer {signer}.pem -inkey {signer}.key"
    ))?;
    let signature = sign(format!("dgst -sha256 -sign {signer}.key"))?;
    StandIn::start(move |request| match after(request, "/instance-identity/") {
        None if request.starts_with("PUT /latest/api/token ") => Some("session".into()),
        _ if after(request, "x-aws-ec2-metadata-token: ") != Some("session") => None,
        Some("document") => Some(document.clone()),
        Some("rsa2048") => Some(rsa2048.clone()),
        Some("signature") => Some(signature.clone()),
        _ => None,
    })
    .await
}

/// STS accepts the configured key; EC2, IAM and Organizations accept only an assumed role.
pub(super) fn aws(request: &str) -> Option<String> {
    match (after(request, "Credential=")?, after(request, "Action=").unwrap_or("ListAccounts")) {
        ("OWN", "AssumeRole") if request.contains("RoleArn=arn%3Aaws%3Aiam%3A%3A111111111111%3Arole%2Freader&") => Some(
            "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ROLE</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
             <SessionToken>t</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>".into(),
        ),
        ("ROLE", "ListAccounts") if request.contains("NextToken") => Some(json!({"Accounts": [{"Id": ACCOUNT, "Status": "ACTIVE"}]}).to_string()),
        ("ROLE", "ListAccounts") => Some(json!({"Accounts": [{"Id": "222222222222", "Status": "SUSPENDED"}], "NextToken": "2"}).to_string()),
        ("ROLE", "GetInstanceProfile") if request.contains("InstanceProfileName=web&") => Some(
            "<GetInstanceProfileResponse><GetInstanceProfileResult><InstanceProfile><Roles><member><Arn>arn:aws:iam::111111111111:role/web</Arn>\
             </member></Roles></InstanceProfile></GetInstanceProfileResult></GetInstanceProfileResponse>".into(),
        ),
        ("ROLE", "DescribeInstances") => Some(match after(request, "InstanceId.1=")? {
            "i-stopped" => "<DescribeInstancesResponse><reservationSet/></DescribeInstancesResponse>".into(),
            id => include_str!("describe_instances.xml").replace("INSTANCE", id).replace("MINUTE", if id == "i-detached" { "05" } else { "00" }),
        }),
        _ => None,
    }
}

pub(super) fn aws_config(dir: &Path, api: &StandIn, organization: &str) -> anyhow::Result<String> {
    shell(
        dir,
        &format!("{NEW_KEYS}; echo secret >secret; echo '[\"{ACCOUNT}\"]' >accounts"),
    )?;
    let (at, api) = (dir.display(), &api.address);
    Ok(format!(
        "[node_attestors.aws_iid]\nendpoint = 'http://{api}'\ncertificates_path = '{at}/cloud.pem'\naccess_key_id = 'OWN'\n\
         secret_access_key_file = '{at}/secret'\nassume_role = 'reader'\n[node_attestors.aws_iid.verify_organization]\n{organization}"
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aws_iid_with_allowed_accounts_refuses_other_accounts() -> anyhow::Result<()> {
    let (dir, api) = (tempfile::tempdir()?, StandIn::start(aws).await?);
    let config = aws_config(dir.path(), &api, "")?.replace(
        "[node_attestors.aws_iid.verify_organization]",
        &format!("allowed_account_ids = ['{ACCOUNT}']"),
    );
    let cluster = start(1, &config)?;
    for (account, expected) in [
        ("222222222222", "is not in allowed_account_ids"),
        (ACCOUNT, "/spire/agent/aws_iid/111111111111/eu-west-1/i-2"),
    ] {
        let instance = ec2_instance(dir.path(), "cloud", account, "i-2").await?;
        let metadata = metadata(&instance)?;
        expect(&cluster, AwsIid { metadata }, expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aws_iid_signed_document_attests_and_other_evidence_fails() -> anyhow::Result<()> {
    let (dir, api) = (tempfile::tempdir()?, StandIn::start(aws).await?);
    let dir = dir.path();
    let cluster = start(
        1,
        &aws_config(
            dir,
            &api,
            &format!("management_account_id = '{ACCOUNT}'\nassume_org_role = 'reader'"),
        )?,
    )?;
    let unchanged: fn(&mut Value) = |_| {};
    let only_old_signature: fn(&mut Value) = |payload| payload["rsa2048"] = "".into();
    let other_instance: fn(&mut Value) = |payload| {
        payload["document"] = payload["document"]
            .as_str()
            .map(|text| text.replace("i-1", "i-9"))
            .into()
    };
    for (signer, account, id, change, expected) in [
        (
            "other",
            ACCOUNT,
            "i-1",
            unchanged,
            "InvalidArgument nodeattestor(aws_iid): failed verification of instance identity",
        ),
        (
            "other",
            ACCOUNT,
            "i-1",
            only_old_signature,
            "failed to verify the cryptographic signature",
        ),
        (
            "cloud",
            ACCOUNT,
            "i-1",
            other_instance,
            "does not match the verified PKCS7 content",
        ),
        (
            "cloud",
            "222222222222",
            "i-1",
            unchanged,
            "is not part of configured organization",
        ),
        (
            "cloud",
            ACCOUNT,
            "i-stopped",
            unchanged,
            "returned no reservations",
        ),
        (
            "cloud",
            ACCOUNT,
            "i-detached",
            unchanged,
            "attach times differ by 301 seconds",
        ),
        (
            "cloud",
            ACCOUNT,
            "i-2",
            only_old_signature,
            "/spire/agent/aws_iid/111111111111/eu-west-1/i-2",
        ),
        ("cloud", ACCOUNT, "i-2", unchanged, USED),
    ] {
        let instance = ec2_instance(dir, signer, account, id).await?;
        expect(
            &cluster,
            altered(
                AwsIid {
                    metadata: metadata(&instance)?,
                },
                change,
            ),
            expected,
        )
        .await?;
    }
    let instance = ec2_instance(dir, "cloud", ACCOUNT, "i-1").await?;
    let _host = run_agent(
        &cluster,
        &format!(
            "[node_attestor.aws_iid]\nec2_metadata_endpoint = 'http://{}'",
            instance.address
        ),
    )
    .await?;
    assert_eq!(
        selectors(&cluster, "/aws_iid/111111111111/eu-west-1/i-1")?,
        "account_id:111111111111 az:eu-west-1a iamrole:arn:aws:iam::111111111111:role/web image:id:ami-1 \
         instance:id:i-1 region:eu-west-1 sg:id:sg-1 sg:name:web tag:team:R&D"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aws_iid_same_instance_at_three_nodes_attests_once_until_evicted() -> anyhow::Result<()> {
    let (dir, api) = (tempfile::tempdir()?, StandIn::start(aws).await?);
    let dir = dir.path();
    let cluster = start(
        3,
        &aws_config(
            dir,
            &api,
            &format!("account_list_file = '{}/accounts'", dir.display()),
        )?,
    )?;
    let instance = ec2_instance(dir, "cloud", ACCOUNT, "i-1").await?;
    let attestor = AwsIid {
        metadata: metadata(&instance)?,
    };
    for _ in 0..10 {
        let attempts = [0, 1, 2, 0, 1, 2].map(|node| attest(&cluster, node, attestor.clone()));
        let outcomes = futures::future::try_join_all(attempts).await?;
        let count = |text: &str| {
            outcomes
                .iter()
                .filter(|outcome| outcome.ends_with(text))
                .count()
        };
        ensure!((count("/i-1"), count(USED)) == (1, 5), "{outcomes:#?}");
        let id = "spiffe://example.org/spire/agent/aws_iid/111111111111/eu-west-1/i-1";
        ensure!(
            cluster
                .cli(&cluster.nodes()[0], &["agent", "evict", "-spiffeID", id])?
                .status
                .success()
        );
    }
    Ok(())
}

/// The name of the service account selects what is wrong with the token.
pub(super) fn google(dir: &Path, request: &str) -> Option<String> {
    if request.starts_with("GET /certs ") {
        return Some(
            json!({"k1": std::fs::read_to_string(dir.join("cloud.pem")).ok()?}).to_string(),
        );
    }
    if request.starts_with("POST /token ") && request.contains("jwt-bearer&assertion=ey") {
        return Some(json!({"access_token": "access", "expires_in": 3600}).to_string());
    }
    if request.starts_with("GET /compute/v1/projects/bank/zones/z1/instances/web ")
        && request.contains("Bearer access")
    {
        let items = json!([{"key": "role", "value": "db"}, {"key": "other"}]);
        return Some(json!({"id": "7", "tags": {"items": ["http"]}, "labels": {"env": "prod", "other": "x"}, "metadata": {"items": items}}).to_string());
    }
    let case = after(request, "/service-accounts/").filter(|_| {
        request.contains("format=full") && request.contains("metadata-flavor: Google")
    })?;
    let pick = |name: &str, wrong: &'static str, right: &'static str| {
        if case == name { wrong } else { right }
    };
    let now = chancery_base::environment::now() - if case == "expired" { 4000 } else { 0 };
    let instance = json!({"project_id": pick("project", "other", "bank"), "zone": "z1", "instance_id": pick("replaced", "8", "7"), "instance_name": "web"});
    let audience = if case == "audience" {
        "other"
    } else {
        after(request, "audience=")?
    };
    let claims = json!({"aud": audience, "iat": now, "exp": now + 3600, "email": "sa@example.com", "google": {"compute_engine": instance}});
    let header = json!({"alg": pick("algorithm", "none", "RS256"), "kid": "k1"});
    let signed = [header, claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let key = pick("forged", "other", "cloud");
    let signature = shell(
        dir,
        &format!(
            "printf %s {signed} | openssl dgst -sha256 -sign {key}.key | basenc --base64url | tr -d '=\\n'"
        ),
    );
    Some(format!("{signed}.{}", signature.ok()?))
}

pub(super) async fn cloud(
    pages: impl Fn(&Path, &str) -> Option<String> + Send + Sync + 'static,
) -> anyhow::Result<(tempfile::TempDir, StandIn)> {
    let dir = tempfile::tempdir()?;
    shell(dir.path(), NEW_KEYS)?;
    let path: PathBuf = dir.path().into();
    Ok((
        dir,
        StandIn::start(move |request| pages(&path, request)).await?,
    ))
}

pub(super) fn gcp_config(dir: &Path, cloud: &StandIn) -> anyhow::Result<String> {
    let (at, address) = (dir.display(), &cloud.address);
    let key = std::fs::read_to_string(dir.join("other.key"))?;
    let account = json!({"client_email": "server@example.com", "private_key": key, "token_uri": format!("http://{address}/token")});
    shell(dir, &format!("printf %s '{account}' >account.json"))?;
    Ok(format!(
        "[node_attestors.gcp_iit]\nprojectid_allow_list = ['bank']\ncertificates_url = 'http://{address}/certs'\n\
         compute_endpoint = 'http://{address}'\nservice_account_file = '{at}/account.json'\nuse_instance_metadata = true\n\
         allowed_label_keys = ['env']\nallowed_metadata_keys = ['role']"
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gcp_iit_valid_token_attests_once_and_other_tokens_fail() -> anyhow::Result<()> {
    let (dir, cloud) = cloud(google).await?;
    let address = &cloud.address;
    let cluster = start(1, &gcp_config(dir.path(), &cloud)?)?;
    let _host = run_agent(
        &cluster,
        &format!("[node_attestor.gcp_iit]\nidentity_token_host = '{address}'"),
    )
    .await?;
    assert_eq!(
        selectors(&cluster, "/gcp_iit/bank/7")?,
        "instance-name:web label:env:prod metadata:role:db project-id:bank sa:sa@example.com tag:http zone:z1"
    );
    for (case, expected) in [
        ("default", USED),
        ("algorithm", "unable to parse the identity token"),
        (
            "forged",
            "InvalidArgument nodeattestor(gcp_iit): failed to validate the identity token signature",
        ),
        ("audience", "invalid audience claim (aud)"),
        ("expired", "token is expired (exp)"),
        (
            "project",
            "PermissionDenied nodeattestor(gcp_iit): identity token project ID \"other\" is not in the allow list",
        ),
        ("replaced", "another instance has the name web"),
    ] {
        expect(
            &cluster,
            GcpIit {
                metadata: metadata(&cloud)?,
                service_account: case.into(),
            },
            expected,
        )
        .await?;
    }
    Ok(())
}

/// The file `document` has the signer's name and the content, with `NONCE` for the nonce.
pub(super) fn azure(dir: &Path, request: &str) -> Option<String> {
    let has = |text: &str| request.contains(text);
    let id = |rest: &str| json!({"id": format!("/subscriptions/sub/resourceGroups/net/providers/Microsoft.Network/{rest}")});
    let interface = json!({"properties": {
        "networkSecurityGroup": id("networkSecurityGroups/nsg"),
        "ipConfigurations": [{"properties": {"subnet": id("virtualNetworks/vnet/subnets/a")}}],
    }});
    let machine = |number| {
        json!({"id": "/vm", "name": "web", "location": "westeurope", "resourceGroup": "rg", "tags": {"env": "prod", "other": "x"},
        "properties": {"vmId": vm_id(number), "networkProfileConfiguration": {"networkInterfaceConfigurations": [interface]}}})
    };
    let page = if has("GET /metadata/attested/document?") && has("metadata: true") {
        let nonce = after(request, "nonce=")?;
        let script = format!(
            "read -r signer content <document; printf %s \"${{content/NONCE/{nonce}}}\" | \
             openssl smime -sign -nodetach -noattr -binary -outform der -signer $signer.pem -inkey other.key | base64 -w0"
        );
        json!({"encoding": "pkcs7", "signature": shell(dir, &script).ok()?})
    } else if has("GET /metadata/instance?") {
        json!({"compute": {"vmScaleSetName": ""}})
    } else if has("GET /issuer ") {
        return std::fs::read_to_string(dir.join("issuer.pem")).ok();
    } else if has("GET /example.com/.well-known/openid-configuration ") {
        json!({"issuer": "https://sts.windows.net/tenant/"})
    } else if has("POST /tenant/oauth2/v2.0/token ")
        && has("client_id=app&")
        && has("client_secret=secret")
    {
        json!({"access_token": "access", "expires_in": 3600})
    } else if !has("Bearer access") {
        return None;
    } else if has(
        "/resourceGroups/rg/providers/Microsoft.Compute/virtualMachineScaleSets/set/virtualMachines?",
    ) {
        json!({"value": [machine(2)]})
    } else if has("/resourceGroups/other/providers/Microsoft.Compute/virtualMachineScaleSets/set/")
    {
        json!({"value": [machine(9)]})
    } else if has("/virtualMachineScaleSets/flexible/virtualMachines?") {
        // The list of a Flexible scale set has no properties.
        json!({"value": [{"id": "/vm", "name": "web"}]})
    } else if has("networkinterfaces") {
        json!({"data": [interface]})
    } else if has("ResourceGraph") {
        let scale_set = |group: &str, mode: &str| json!({"resourceGroup": group, "properties": {"orchestrationMode": mode}});
        let member = |number| {
            let mut member = machine(number);
            member["properties"]["virtualMachineScaleSet"] = json!({"id": "/subscriptions/sub/resourceGroups/rg/providers/Microsoft.Compute/virtualMachineScaleSets/flexible"});
            member
        };
        let resources = [
            ("name == 'set'".to_owned(), scale_set("other", "Uniform")),
            ("name == 'set'".to_owned(), scale_set("rg", "Uniform")),
            ("name == 'flexible'".to_owned(), scale_set("rg", "Flexible")),
            (vm_id(1), machine(1)),
            (vm_id(4), member(4)),
            (vm_id(5), member(5)),
        ];
        let rows = resources.into_iter().filter(|(filter, _)| has(filter));
        json!({"data": rows.map(|(_, row)| row).collect::<Vec<_>>()})
    } else {
        return Some(response(404, "", ""));
    };
    Some(page.to_string())
}

pub(super) fn vm_id(number: u8) -> String {
    format!("00000000-0000-0000-0000-{number:012}")
}

pub(super) fn azure_config(dir: &Path, cloud: &StandIn) -> anyhow::Result<String> {
    let (at, address) = (dir.display(), &cloud.address);
    shell(dir, &format!("
        issue() {{ openssl req -x509 -key $2.key -subj /CN=$1 -CA $3.pem -CAkey $4.key -out $1.pem \"${{@:5}}\"; }}
        leaf() {{ issue $1 other $2 $3 -addext subjectAltName=DNS:$4 -addext 'authorityInfoAccess=caIssuers;URI:http://'$5/issuer; }}
        openssl genrsa -out issuer.key 2048; issue issuer issuer cloud cloud; echo secret >secret
        leaf good issuer issuer westeurope.metadata.azure.com {address}; leaf name issuer issuer evilmetadata.azure.com {address}
        leaf forged other other metadata.azure.com {address}; leaf host issuer issuer metadata.azure.com 127.0.0.1:1"))?;
    Ok(format!(
        "[node_attestors.azure_imds]\ntrust_bundle_path = '{at}/cloud.pem'\nca_issuers_host = '{address}'\n\
         login_endpoint = 'http://{address}'\nmanagement_endpoint = 'http://{address}'\n[[node_attestors.azure_imds.tenants]]\n\
         domain = 'example.com'\napp_id = 'app'\napp_secret_file = '{at}/secret'\nallowed_vm_tags = ['env']\nrestrict_to_subscriptions = ['sub']"
    ))
}

/// Sets what the metadata service signs next.
pub(super) fn set_document(
    dir: &Path,
    signer: &str,
    nonce: &str,
    subscription: &str,
    vm: u8,
) -> std::io::Result<()> {
    let content = json!({"nonce": nonce, "subscriptionId": subscription, "vmId": vm_id(vm)});
    std::fs::write(dir.join("document"), format!("{signer} {content}\n"))
}

pub(super) fn azure_machine(cloud: &StandIn) -> anyhow::Result<AzureImds> {
    Ok(AzureImds {
        metadata: metadata(cloud)?,
        tenant_domain: "example.com".into(),
    })
}

pub(super) fn azure_agent(cloud: &StandIn) -> String {
    format!(
        "[node_attestor.azure_imds]\ntenant_domain = 'example.com'\nmetadata_endpoint = 'http://{}'",
        cloud.address
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn azure_imds_document_with_the_nonce_attests_once_and_others_fail() -> anyhow::Result<()> {
    let (dir, cloud) = cloud(azure).await?;
    let dir = dir.path();
    let cluster = start(1, &azure_config(dir, &cloud)?)?;
    // The right key and name, but a CA for another purpose. The server must not keep it.
    shell(
        dir,
        "mv issuer.pem right.pem; openssl req -x509 -key issuer.key -subj /CN=issuer -CA cloud.pem -CAkey cloud.key -out issuer.pem \
        -addext extendedKeyUsage=emailProtection",
    )?;
    set_document(dir, "good", "NONCE", "sub", 1)?;
    expect(
        &cluster,
        azure_machine(&cloud)?,
        "specifies an incompatible key usage",
    )
    .await?;
    shell(dir, "mv right.pem issuer.pem")?;
    let _host = run_agent(&cluster, &azure_agent(&cloud)).await?;
    for (signer, nonce, subscription, vm, tenant, scale_set, expected) in [
        ("good", "NONCE", "sub", 1, "example.com", None, USED),
        (
            "good",
            "old",
            "sub",
            1,
            "example.com",
            None,
            "InvalidArgument nodeattestor(azure_imds): nonce mismatch",
        ),
        (
            "name",
            "NONCE",
            "sub",
            1,
            "example.com",
            None,
            "does not have any valid domain in SAN",
        ),
        (
            "forged",
            "NONCE",
            "sub",
            1,
            "example.com",
            None,
            "certificate chain validation failed",
        ),
        (
            "host",
            "NONCE",
            "sub",
            1,
            "example.com",
            None,
            "CA Issuers URL host \"127.0.0.1:1\" does not match",
        ),
        (
            "good",
            "NONCE",
            "sub",
            1,
            "example.net",
            None,
            "tenant \"example.net\" is not authorized",
        ),
        (
            "good",
            "NONCE",
            "other",
            1,
            "example.com",
            None,
            "subscription \"other\" is not authorized",
        ),
        ("good", "NONCE", "sub", 3, "example.com", None, "NotFound"),
        (
            "good",
            "NONCE",
            "sub",
            3,
            "example.com",
            Some("set"),
            "not found",
        ),
        (
            "good",
            "NONCE",
            "sub",
            2,
            "example.com",
            Some("a' or '1"),
            "invalid VMSS name",
        ),
        (
            "good",
            "NONCE",
            "sub",
            2,
            "example.com",
            Some("set"),
            "/spire/agent/azure_imds/",
        ),
    ] {
        set_document(dir, signer, nonce, subscription, vm)?;
        let attestor = AzureImds {
            metadata: metadata(&cloud)?,
            tenant_domain: tenant.into(),
        };
        expect(
            &cluster,
            altered(attestor, move |answer| {
                answer["metadata"]["vmssName"] = scale_set.into()
            }),
            expected,
        )
        .await?;
    }
    let expected = "network-security-group:net:nsg resource-group:rg subscription-id:sub virtual-network-subnet:vnet:a \
                    virtual-network:vnet vm-location:westeurope vm-name:web vm-tag:env:prod";
    let of = |vm| selectors(&cluster, &format!("/azure_imds/tenant/sub/{}", vm_id(vm)));
    assert_eq!(
        (of(1)?, of(2)?),
        (expected.into(), format!("{expected} vmss-name:set"))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn azure_imds_machine_of_a_flexible_scale_set_gets_its_name_from_azure() -> anyhow::Result<()>
{
    let (dir, cloud) = cloud(azure).await?;
    let cluster = start(1, &azure_config(dir.path(), &cloud)?)?;
    let claiming = |vm: u8, scale_set: &'static str| {
        set_document(dir.path(), "good", "NONCE", "sub", vm)?;
        let claim = move |answer: &mut Value| answer["metadata"]["vmssName"] = scale_set.into();
        anyhow::Ok(altered(azure_machine(&cloud)?, claim))
    };
    for (vm, claimed, end) in [
        (4, "flexible", "vm-tag:env:prod vmss-name:flexible"),
        (5, "set", "vm-tag:env:prod vmss-name:flexible"),
        (1, "flexible", "vm-tag:env:prod"),
    ] {
        let path = format!("/azure_imds/tenant/sub/{}", vm_id(vm));
        expect(&cluster, claiming(vm, claimed)?, &path).await?;
        let selectors = selectors(&cluster, &path)?;
        ensure!(
            selectors.contains("virtual-network:vnet") && selectors.ends_with(end),
            "{selectors}"
        );
    }
    expect(&cluster, claiming(3, "flexible")?, "NotFound").await?;
    assert_eq!(cloud.count("/virtualMachines?"), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aws_iid_metadata_service_without_a_token_falls_back_as_the_sdks() -> anyhow::Result<()> {
    // No status: the response never arrives, as in a container with a hop limit of 1.
    for (token_status, needs_token, tokens, expected) in [
        (Some(200), true, 1, "page"),
        (Some(404), false, 1, "page"),
        (None, false, 1, "page"),
        (
            Some(400),
            false,
            1,
            "api/token: unexpected status code: 400",
        ),
        (
            None,
            true,
            2,
            "set the instance's HttpPutResponseHopLimit to 2",
        ),
    ] {
        let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
        let released = std::sync::Mutex::new(released);
        let service = StandIn::start(move |request| match token_status {
            Some(status) if request.starts_with("PUT") => Some(response(status, "", "session")),
            None if request.starts_with("PUT") => released.lock().ok()?.recv().ok().and(None),
            _ if needs_token && !request.contains("token: session") => Some(response(401, "", "")),
            _ => Some("page".into()),
        })
        .await?;
        let attestor = AwsIid {
            metadata: metadata(&service)?,
        };
        let outcome = match attestor.begin().await {
            Ok((payload, _)) => String::from_utf8(payload)?,
            Err(error) => error.0,
        };
        drop(release);
        ensure!(outcome.contains(expected), "{token_status:?}: {outcome}");
        assert_eq!(
            service.count("PUT /latest/api/token"),
            tokens,
            "{token_status:?}"
        );
    }
    Ok(())
}
