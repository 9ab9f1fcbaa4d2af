//! `upstream.enrolment_file`: the one key with which a department attaches to its parent.

use chancery_config::{ConfigFile, path, text};
use chancery_identity::id::TrustDomain;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_issuance::upstream::{ParentIdentity, ParentSettings, Proof, Settings};

const KEY: &str = "upstream.enrolment_file";

/// The parent of an isolated department. It is not the upstream CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsolatedParent {
    /// Its trust domain.
    pub trust_domain: TrustDomain,
    /// How to reach it.
    pub settings: ParentSettings,
}

/// Reads the key and the file. A parent of the same trust domain becomes the `upstream`.
pub(super) fn read(
    file: &mut ConfigFile,
    own: Option<&TrustDomain>,
    upstream: &mut Option<Settings>,
    overrides: &crate::Overrides,
    has_mesh: bool,
) -> Option<IsolatedParent> {
    #[rustfmt::skip]
    let prefix = file.optional("upstream.department_prefix", text(255), "any",
        "Prefix of this cluster's department, such as `/shop`. The server refuses to start with the enrolment of another department, because the cluster would belong to that one for good.");
    #[rustfmt::skip] let path = file.optional(KEY, path(), "none",
        "File that `chancery join` wrote, or `chancery invite department NAME -write FILE` at the parent ([departments](runbooks/downstream-clusters.md#enrolment-files)). It replaces `upstream.authority` and `upstream.parent`; an isolated department may have another upstream CA beside it. Keep the file.")?;
    let conflict = format!("cannot be combined with {KEY}, which names the parent; remove it");
    if matches!(upstream, Some(Settings::Parent(_))) {
        file.report("upstream.authority", conflict);
        return None;
    }
    let check_mesh = |file: &mut ConfigFile, prefix: &str| {
        if has_mesh {
            file.check("istio.clusters", chancery_istio::check_department(prefix));
        }
    };
    if overrides.skips_enrolment {
        check_mesh(file, prefix.as_deref().unwrap_or_default());
        return None;
    }
    let enrolment = file.check(KEY, Enrolment::read(&path))?;
    if let Some(wanted) =
        prefix.filter(|wanted| !enrolment.prefix.is_empty() && *wanted != enrolment.prefix)
    {
        let (name, found) = (&enrolment.department, &enrolment.prefix);
        file.report(KEY, format!("is the enrolment of department {name} with the prefix {found}, but upstream.department_prefix is {wanted}; get the right one with `chancery invite department NAME -write FILE`"));
        return None;
    }
    check_mesh(file, &enrolment.prefix);
    if own?.as_str() != enrolment.trust_domain {
        let (name, wanted) = (&enrolment.department, &enrolment.trust_domain);
        file.report(
            "trust_domain",
            format!("must be \"{wanted}\", the trust domain of department {name} in {KEY}"),
        );
        return None;
    }
    let is_isolated = enrolment.trust_domain != enrolment.parent_trust_domain;
    if upstream.is_some() && !is_isolated {
        file.report("upstream.authority", conflict);
        return None;
    }
    let settings = ParentSettings {
        servers: enrolment.servers,
        name: enrolment.department,
        identity: ParentIdentity::Direct {
            trust_bundle: path.clone(),
            proof: Proof::Enrolment(path),
        },
    };
    if !is_isolated {
        *upstream = Some(Settings::Parent(settings));
        return None;
    }
    let trust_domain = file.check(KEY, TrustDomain::parse(&enrolment.parent_trust_domain))?;
    Some(IsolatedParent {
        trust_domain,
        settings,
    })
}

impl crate::Config {
    /// `upstream.enrolment_file`.
    pub fn enrolment_file(&self) -> Option<std::path::PathBuf> {
        Some(
            self.written
                .0
                .get("upstream")?
                .get("enrolment_file")?
                .as_str()?
                .into(),
        )
    }
}
