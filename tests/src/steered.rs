//! A cluster whose nodes reach SoftHSM through the PKCS#11 shim, which tests control.

use anyhow::Context as _;
use chancery_pkcs11_shim::{Steering, module_path};

use crate::cluster::{Cluster, Options, softhsm_module};

/// A cluster and the control of its shim.
pub struct Steered {
    /// Its nodes.
    pub cluster: Cluster,
    /// Controls the token's behaviour.
    pub steering: Steering,
    _directory: tempfile::TempDir,
}

impl Steered {
    /// Starts a cluster with these options and the shim.
    ///
    /// # Errors
    /// The shim or SoftHSM is missing, or the cluster does not start.
    pub fn start(options: &Options<'_>) -> anyhow::Result<Self> {
        Self::start_with(options, None)
    }

    /// The same with a further line in `[keys.pkcs11]`.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with(options: &Options<'_>, setting: Option<&str>) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let steering = Steering::new(directory.path())?;
        let softhsm = softhsm_module()?;
        let environment = steering.environment(&softhsm);
        let environment: Vec<_> = environment
            .iter()
            .map(|(name, value)| (*name, value.to_str().unwrap_or_default()))
            .collect();
        let shim = module_path().context("the shim is not built")?;
        let mut cluster = Cluster::start(&Options {
            env: &environment,
            module: Some(&shim),
            ..*options
        })?;
        if let Some(setting) = setting {
            cluster.add_pkcs11_setting(setting)?;
            cluster.restart("all", &environment)?;
        }
        Ok(Self {
            cluster,
            steering,
            _directory: directory,
        })
    }
}
