//! The choice between an isolated department and one whose cluster gets a CA for the whole trust domain.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::{estate, input};
use chancery_api::chancery::department::v1::{CreateDepartmentRequest, Department};
use chancery_base::printable;
use clap::Args;

use super::client;
use super::limits::isolated_trust_domain;

/// The choice for a department with servers of its own.
#[derive(Debug, Args)]
pub(crate) struct DepartmentKind {
    /// The department has a trust domain and a root CA of its own, so its keys cannot sign other teams' IDs
    #[arg(long)]
    isolated: bool,
    /// The department has a prefix in this trust domain, and a CA that can sign any ID of the trust domain
    #[arg(long = "sharedTrustDomain", conflicts_with = "isolated")]
    shared_trust_domain: bool,
}

impl DepartmentKind {
    /// Creates the department if it is missing, or [confirms](Self::confirm) its kind. One whose cluster is to be replaced
    /// must exist.
    pub(crate) async fn ensure_department(
        &self,
        session: &mut Session<'_, '_>,
        name: &str,
        replaces: bool,
    ) -> Result<(), CliError> {
        match estate::department(session, name).await {
            Err(CliError::Refused(status)) if status.code() == tonic::Code::NotFound => {}
            found => return self.confirm(session, &found?),
        }
        if replaces {
            return Err(CliError::Message(format!(
                "department {name} does not exist, so it has no cluster to replace; see `chancery department list`, or \
                 leave out -replaces to create it"
            )));
        }
        let trust_domain = match self.choose_isolation(session, name)? {
            true => isolated_trust_domain(session, name).await?,
            false => String::new(),
        };
        let department = Some(Department {
            name: name.into(),
            trust_domain,
            ..Default::default()
        });
        let mut client = client(session).await?;
        session
            .call(client.create_department(request(CreateDepartmentRequest { department })))
            .await?;
        session.err(&format!(
            "Created the department {name}; see `chancery department show {name}`.\n"
        ))
    }

    /// Checks that a department is of the kind that the flags name. `department create` asks nothing, because a
    /// department without servers has no CA. So the first cluster of one that is not isolated needs consent.
    pub(super) fn confirm(
        &self,
        session: &mut Session<'_, '_>,
        existing: &Department,
    ) -> Result<(), CliError> {
        let name = printable(&existing.name);
        let has_cluster = existing.usage.iter().any(|usage| usage.has_cluster);
        let (is, flag) = match existing.trust_domain.is_empty() {
            true if self.isolated => ("shares this trust domain", "-isolated"),
            true if !self.shared_trust_domain && !has_cluster => {
                return ask_to_share(session, &name);
            }
            false if self.shared_trust_domain => ("is isolated", "-sharedTrustDomain"),
            _ => return Ok(()),
        };
        Err(CliError::Message(format!(
            "department {name} exists and {is}, which cannot change; leave out {flag}, or choose another name"
        )))
    }

    /// Neither kind is right for everybody, and the choice cannot be changed. So there is no default.
    fn choose_isolation(
        &self,
        session: &mut Session<'_, '_>,
        name: &str,
    ) -> Result<bool, CliError> {
        if self.isolated || self.shared_trust_domain {
            return Ok(self.isolated);
        }
        if session.stderr_is_terminal() {
            let question = format!(
                "The department {name} is new. Choose its kind, which cannot change later:\n  \
                 isolated  It has a trust domain of its own. Entries must federate with it to trust its workloads.\n  \
                 shared    It has a prefix in this trust domain. Its CA can sign the IDs of all other teams too.\n\
                 Type isolated or shared:"
            );
            match input::ask(&question, session.host())?.as_str() {
                "isolated" => return Ok(true),
                "shared" => return Ok(false),
                _ => {}
            }
        }
        Err(CliError::Message(format!(
            "department {name} does not exist; add -isolated to give it a trust domain of its own, or \
             -sharedTrustDomain to give it a CA that can sign any ID of this trust domain"
        )))
    }
}

fn ask_to_share(session: &mut Session<'_, '_>, name: &str) -> Result<(), CliError> {
    let risk = format!(
        "{name} is not isolated, so its cluster would get a CA that can sign any ID of this trust domain, also those of \
         other teams"
    );
    let question = format!("The department {risk}.\nType shared to allow that:");
    if session.stderr_is_terminal() && input::ask(&question, session.host())? == "shared" {
        return Ok(());
    }
    Err(CliError::Message(format!(
        "department {risk}; add -sharedTrustDomain to allow that, or use a department from `chancery department create \
         NAME -isolated`"
    )))
}
