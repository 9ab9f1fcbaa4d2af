//! `department`: parts of the estate that teams manage themselves.

mod enrol;
mod enrolment_file;
mod kind;
mod limits;
mod pretty;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::estate::department as get;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::chancery::department::v1::departments_client::DepartmentsClient;
use chancery_api::chancery::department::v1::{
    Department, DepartmentName, ListDepartmentsRequest, RetireDepartmentRequest,
};
use chancery_base::printable;
use clap::{Args, Subcommand};
use tonic::metadata::AsciiMetadataValue;

pub(super) use self::enrolment_file::EnrolmentFile;
pub(super) use self::kind::DepartmentKind;

/// The name that stands for all trust domains of the estate, wherever one can federate.
pub(crate) const ESTATE: &str = "estate.invalid";

/// The protobuf name of a department.
const DEPARTMENT_MESSAGE: &str = "chancery.department.v1.Department";

/// The verbs of `department`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Creates a department with a path prefix, or with a trust domain of its own
    Create(limits::Create),
    /// Shows a department: its limits, its use of each quota, and its clusters
    #[command(after_help = "Examples:\n  \
        chancery department show payments\n  \
        chancery department show payments -output json")]
    Show(Named),
    /// Lists the departments
    #[command(after_help = "Example:\n  chancery department list")]
    List(List),
    /// Changes the limits of a department
    Update(limits::Update),
    /// Stops the issuance of a department, and names the servers that have not confirmed it
    #[command(after_help = "Example:\n  chancery department suspend payments")]
    Suspend(Named),
    /// Ends the suspension of a department
    #[command(after_help = "Example:\n  chancery department resume payments")]
    Resume(Named),
    /// Deletes a department and its role bindings; it must have no entries, agents or swarms. Use `department retire`
    #[command(
        hide = true,
        after_help = "Example:\n  chancery department delete payments"
    )]
    Delete(Named),
    /// Deletes a department with its cluster, hosts, entries, swarms, roles and keys
    #[command(after_help = "Example:\n  chancery department retire payments\n\n\
        It shows them first, and asks. It says until when the department's CA stays valid.")]
    Retire(Retire),
    /// Writes the file with which a department's own cluster attaches to this one; use `invite department -write`
    #[command(hide = true, alias = "enroll")]
    Enrol(enrol::Enrol),
}

/// A verb that takes only the name of a department.
#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name of the department
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    common: Common,
}

/// `department retire`.
#[derive(Debug, Args)]
pub(crate) struct Retire {
    /// Name of the department
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    consent: super::removal::Consent,
    /// Also deletes a department whose cluster has not confirmed that it has stopped; that cluster may keep issuing
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: Common,
}

/// `department list`.
#[derive(Debug, Args)]
pub(crate) struct List {
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let common = match &self {
            Self::Create(verb) => &verb.common,
            Self::List(verb) => &verb.common,
            Self::Update(verb) => &verb.common,
            Self::Enrol(verb) => &verb.common,
            Self::Retire(verb) => &verb.common,
            Self::Show(verb) | Self::Suspend(verb) | Self::Resume(verb) | Self::Delete(verb) => {
                &verb.common
            }
        };
        Session::run(common, host, async |session| match &self {
            Self::Create(verb) => verb.run(session).await,
            Self::Update(verb) => verb.run(session).await,
            Self::Enrol(verb) => verb.run(session).await,
            Self::List(_) => list(session).await,
            Self::Retire(Retire {
                name,
                consent,
                force,
                ..
            }) => {
                let client = client(session).await?;
                let retire = |dry_run| {
                    let (mut client, name) = (client.clone(), name.clone());
                    let mut request = request(RetireDepartmentRequest { name, dry_run });
                    if *force {
                        let value = AsciiMetadataValue::from_static("true");
                        request.metadata_mut().insert("chancery-force", value);
                    }
                    async move { client.retire_department(request).await }
                };
                consent
                    .run(session, &format!("Retired the department {name}."), retire)
                    .await
            }
            Self::Show(verb) => {
                let department = get(session, &verb.name).await?;
                print(session, &department)
            }
            Self::Suspend(verb) => {
                let mut client = client(session).await?;
                let department = session
                    .call(client.suspend_department(name(&verb.name)))
                    .await?;
                let clusters = department.usage.iter().flat_map(|usage| &usage.clusters);
                for cluster in clusters.filter(|cluster| !cluster.suspended) {
                    session.err(&format!(
                        "Warning: the department's cluster {} has not confirmed the suspension. It may issue \
                         until it attaches again; see `chancery cluster children`.\n",
                        printable(&cluster.cluster_id)
                    ))?;
                }
                print_change(session, "Suspended", &department)
            }
            Self::Resume(verb) => {
                let mut client = client(session).await?;
                let department = session
                    .call(client.resume_department(name(&verb.name)))
                    .await?;
                print_change(session, "Resumed", &department)
            }
            Self::Delete(verb) => {
                let mut client = client(session).await?;
                let department = session
                    .call(client.delete_department(name(&verb.name)))
                    .await?;
                print_change(session, "Deleted", &department)
            }
        })
    }
}

async fn client(session: &Session<'_, '_>) -> Result<DepartmentsClient<Channel>, CliError> {
    let client = DepartmentsClient::new(session.channel().await?);
    Ok(client.max_decoding_message_size(ANSWER_BYTES_MAX))
}

fn name(name: &str) -> tonic::Request<DepartmentName> {
    request(DepartmentName {
        name: name.to_owned(),
    })
}

async fn list(session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let mut client = client(session).await?;
    let list = session
        .call(client.list_departments(request(ListDepartmentsRequest {})))
        .await?;
    let paint = session.paint();
    session.print(
        "chancery.department.v1.ListDepartmentsResponse",
        &list,
        || Ok(pretty::list(&list, paint)),
    )
}

fn print(session: &mut Session<'_, '_>, department: &Department) -> Result<(), CliError> {
    let paint = session.paint();
    session.print(DEPARTMENT_MESSAGE, department, || {
        Ok(pretty::department(department, paint))
    })
}

fn print_change(
    session: &mut Session<'_, '_>,
    change: &str,
    department: &Department,
) -> Result<(), CliError> {
    session.print(DEPARTMENT_MESSAGE, department, || {
        Ok(format!(
            "{change} the department {}.\n",
            printable(&department.name)
        ))
    })
}
