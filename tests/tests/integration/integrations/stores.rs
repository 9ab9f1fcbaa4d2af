//! SVID stores: files, and a real OpenBao server.

use anyhow::ensure;
use chancery_tests::example::{Example, wheel_program};

const SECTION: &str = "guides/agent/files.md#svid-stores";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn svid_stores_write_renew_and_delete_with_the_entry() -> anyhow::Result<()> {
    let mut example = Example::start(SECTION, "").await?;
    example.add_program(&wheel_program("bao")?)?;
    let address = example.address(8200);
    let bao = format!("export HOME=$PWD BAO_ADDR=http://{address} BAO_TOKEN=root\n");
    let create =
        "chancery entry create -parentID spiffe://example.org/host -spiffeID spiffe://example.org";
    // Before Vault runs: the agent tries again.
    for name in ["billing", "printer", "ingress"] {
        let command = example.block(&format!("{create}/{name}"))?;
        example
            .run(&command.replace("mode:0640", "mode:0640 -selector file:owner:root:www-data"))?;
    }
    let _server = example.spawn(&format!(
        "{bao}exec bao server -dev -dev-listen-address={address} -dev-root-token-id=root -dev-no-store-token"
    ))?;
    let policy = example.block("bao policy write")?;
    example.until(&format!("{bao}{policy}")).await?;
    let from_vault = format!("{bao}{}", example.block("bao kv get")?);
    let from_file = "cat var/lib/svids/printer/current/svid.pem";
    let before = [
        example.until(&from_vault).await?,
        example.until(from_file).await?,
    ];
    example.run("cd var/lib/svids/printer/current; openssl verify -CAfile bundle.pem -untrusted svid.pem svid.pem")?;
    ensure!(
        example.run("stat -c '%G %a' var/lib/svids/printer/current/svid.key")? == "www-data 640\n"
    );
    let field = |name| format!("<(bao kv get -mount=secret -field={name} svids/billing/prod)");
    let (certificate, key) = (field("x509SVID"), field("x509SVIDKey"));
    example.run(&format!("{bao}cmp <(openssl x509 -pubkey -noout -in {certificate}) <(openssl pkey -pubout -in {key})"))?;
    example.host.logged("is not configured").await?;

    example.rotate(async || Ok(()), async || Ok(())).await?;
    for (read, before) in [from_vault.as_str(), from_file].into_iter().zip(before) {
        example
            .until(&format!(
                "now=$({read}); [ \"$now\" != '{}' ]",
                before.trim_end()
            ))
            .await?;
    }

    example.run("chancery entry delete -entryID printer")?;
    example.until("test ! -e var/lib/svids/printer").await?;
    example.host.kill()?;
    example.run("chancery entry delete -entryID billing")?;
    example.run(&from_vault)?;
    example.host.run_agent(&[])?;
    let metadata = "bao kv metadata get -mount=secret svids/billing/prod 2>&1";
    example
        .until(&format!("{bao}[[ $({metadata}) == 'No value found'* ]]"))
        .await?;
    example.finish()
}
