//! What is known about the tokens of common platforms.

/// The defaults for a platform. Claims are names or JSON Pointers.
pub(crate) struct Preset {
    pub(crate) name: &'static str,
    /// The issuer of all its customers, if there is one.
    pub(crate) issuer: Option<&'static str>,
    /// The claim that names the customer. Without one, each customer has its own issuer.
    pub(crate) owner: Option<&'static str>,
    /// Whether the values of that claim are numbers.
    pub(crate) is_owner_numeric: bool,
    /// `NAME=CLAIM`, or one word for both.
    pub(crate) selectors: &'static str,
    pub(crate) identifying: &'static str,
    /// Claims for the audit log, in the same form as `selectors`.
    pub(crate) recorded: &'static str,
    pub(crate) max_token_age_hours: u32,
}

pub(crate) const NAMES: &[&str] = &["github", "gitlab", "kubernetes", "aws", "google", "azure"];

const BASE: Preset = Preset {
    name: "",
    issuer: None,
    owner: None,
    is_owner_numeric: true,
    selectors: "",
    identifying: "",
    recorded: "",
    max_token_age_hours: 1,
};

pub(crate) static PRESETS: [Preset; 6] = [
    Preset {
        name: "github",
        issuer: Some("https://token.actions.githubusercontent.com"),
        owner: Some("repository_owner_id"),
        selectors: "repository_id repository ref ref_type ref_protected environment event_name workflow_ref job_workflow_ref runner_environment",
        identifying: "repository_id repository",
        recorded: "run_id run_attempt sha user_login=actor",
        ..BASE
    },
    // Its `ref` is the same for a branch and a tag. A job gets one token, which expires with the job's timeout.
    Preset {
        name: "gitlab",
        issuer: Some("https://gitlab.com"),
        owner: Some("namespace_id"),
        selectors: "project_id project_path ref_path ref_type ref_protected environment environment_protected pipeline_source",
        identifying: "project_id project_path",
        recorded: "pipeline_id job_id sha user_login",
        max_token_age_hours: 24,
        ..BASE
    },
    // The kubelet replaces a token at 80 % of its lifetime, or after a day.
    Preset {
        name: "kubernetes",
        selectors: "namespace=/kubernetes.io/namespace service_account=/kubernetes.io/serviceaccount/name",
        identifying: "namespace",
        recorded: "pod=/kubernetes.io/pod/name node_name=/kubernetes.io/node/name",
        max_token_age_hours: 24,
        ..BASE
    },
    Preset {
        name: "aws",
        selectors: "role=sub",
        identifying: "role",
        ..BASE
    },
    Preset {
        name: "google",
        issuer: Some("https://accounts.google.com"),
        owner: Some("sub"),
        selectors: "account_id=sub email",
        identifying: "account_id email",
        ..BASE
    },
    // Managed identities receive the same token for a day.
    Preset {
        name: "azure",
        owner: Some("tid"),
        is_owner_numeric: false,
        selectors: "object_id=oid",
        identifying: "object_id",
        recorded: "resource=xms_mirid",
        max_token_age_hours: 24,
        ..BASE
    },
];
