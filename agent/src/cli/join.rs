//! `join`: sets this host up with an invitation.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use chancery_base::printable;
use chancery_config::read_text;
use chancery_setup::{Joiner, Machine, Program, SetupFlags, read_invitation};
use clap::Args;
use toml::Value;

use crate::config::{Bootstrap, BundleFormat, Config, Overrides};

#[derive(Args)]
#[command(
    after_help = "Examples:\n  chancery-agent join\n  chancery-agent join -invitationFile /root/invitation\n\n\
    `chancery invite host NAME` prints the invitation. An existing configuration is kept."
)]
pub(super) struct Join {
    /// File with the invitation; by default a prompt, or standard input
    #[arg(long = "invitationFile", value_name = "FILE")]
    invitation_file: Option<PathBuf>,
    #[command(flatten)]
    setup: SetupFlags,
}

impl Join {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let mut out = std::io::stdout();
        let mut machine = Machine::new(Program::Agent, &self.setup, &mut out)?;
        let line = read_invitation(self.invitation_file.as_deref(), &mut std::io::stdin())?
            .require(&["host"])?;
        let path = machine.config_file();
        let shown = path.display();
        let parse = |text: &str| Config::parse(&path, text, &Overrides::default());
        let existing = path
            .exists()
            .then(|| read_text(&path))
            .transpose()
            .map_err(|why| anyhow::anyhow!("{shown} {why}"))?;
        if let Some(text) = &existing
            && machine
                .check_health(&parse(text)?.socket_path, &["-check"])
                .is_ok()
        {
            return Ok(machine
                .say("The agent of this host serves already. The invitation was not used.")?);
        }

        let joiner = Joiner::new(line.clone(), &machine);
        let offer = joiner.check().await?;
        let text = existing
            .unwrap_or_else(|| configuration(&machine, &offer.trust_domain, line.addresses));
        let config = parse(&text)?;
        ensure!(
            config.trust_domain.as_str() == offer.trust_domain,
            "{shown} is for another trust domain than the invitation; move it away, and try again"
        );
        let token_file = config.join_token_file.with_context(|| {
            format!(
                "{shown} needs join_token_file = {:?}; add it, and try again",
                machine.secret("join-token")
            )
        })?;
        let Bootstrap::File(bundle_file, BundleFormat::Pem) = config.bootstrap else {
            bail!("{shown} needs trust_bundle_path, in the format pem; set it, and try again");
        };

        let granted = joiner.redeem(&mut machine).await?;
        machine.make_room(&bundle_file, granted.trust_bundle.as_bytes())?;
        machine.create(&bundle_file, granted.trust_bundle.as_bytes())?;
        machine.make_room(&token_file, granted.token.as_bytes())?;
        machine.create_secret(&token_file, granted.token.as_bytes())?;
        machine.create(&path, text.as_bytes())?;
        machine.start(&config.socket_path, &[])?;
        if !machine.is_dry_run() {
            let id = printable(&granted.invitation.unwrap_or_default().name).into_owned();
            machine.say(&format!("\nThis host is {id}. Next, register a workload on a server:\n  \
                 chancery entry create -parentID {id} -spiffeID {id}/web -selector unix:user:www-data"))?;
        }
        Ok(())
    }
}

fn configuration(machine: &Machine<'_>, trust_domain: &str, servers: Vec<String>) -> String {
    let quoted = |path: &Path| Value::from(path.display().to_string());
    format!(
        "# Written by `chancery-agent join`. All keys: docs/reference/agent-configuration.md\n\
         trust_domain = {}\ndata_dir = {}\n\n\
         # The Workload API.\nsocket_path = {}\n\n\
         # For the first connection. The agent then follows the cluster's members and roots.\n\
         servers = {}\ntrust_bundle_path = {}\njoin_token_file = {}\n",
        Value::from(trust_domain),
        quoted(&machine.data_dir()),
        quoted(&machine.socket()),
        Value::from(servers),
        quoted(&machine.public("bundle.pem")),
        quoted(&machine.secret("join-token"))
    )
}
