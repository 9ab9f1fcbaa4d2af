//! The `systemd` workload attestor: asks systemd over D-Bus for the unit of a process
//! (org.freedesktop.systemd1(5)).

use std::time::Duration;

use chancery_identity::selector::Selector;
use tokio::sync::{Mutex, Semaphore};
use zbus::Connection;
use zbus::connection::Builder;
use zbus::{OwnedObjectPath, OwnedVariant};

use super::{AttestError, Caller};

const SYSTEMD: &str = "org.freedesktop.systemd1";
/// Time limit for all calls of one attestation.
const LIMIT: Duration = Duration::from_secs(5);
/// Concurrent attestations. The system bus allows a connection 128 open calls.
const ATTESTATIONS_MAX: usize = 32;

/// `[workload_attestor.systemd]`.
#[derive(Debug, Clone)]
pub(crate) struct SystemdSettings {
    /// `None` for the system bus.
    pub(crate) bus_address: Option<String>,
}

/// Why a process has no unit.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SystemdError {
    #[error("cannot connect to D-Bus: {0}; check that the system bus runs (package dbus)")]
    Connect(Box<zbus::Error>),
    #[error("failed to get unit by pid {0}: {1}")]
    Call(u32, Box<zbus::Error>),
    #[error("systemd did not respond within {LIMIT:?}")]
    Timeout,
}

pub(crate) struct Systemd {
    settings: SystemdSettings,
    /// Opened at the first use, and again after it failed.
    connection: Mutex<Option<Connection>>,
    attestations: Semaphore,
}

impl Systemd {
    pub(crate) fn new(settings: SystemdSettings) -> Self {
        Self {
            settings,
            connection: Mutex::default(),
            attestations: Semaphore::new(ATTESTATIONS_MAX),
        }
    }

    pub(super) async fn attest(&self, caller: &Caller) -> Result<Vec<Selector>, AttestError> {
        let values = tokio::time::timeout(LIMIT, self.selectors(caller.pid().unsigned_abs())).await;
        let values = values.map_err(|_| SystemdError::Timeout)??.into_iter();
        Ok(values
            .flat_map(|value| Selector::new("systemd", value))
            .collect())
    }

    async fn selectors(&self, pid: u32) -> Result<[String; 2], SystemdError> {
        let _permit = self.attestations.acquire().await;
        let mut found = unit(&self.connection().await?, pid).await;
        if found
            .as_ref()
            .is_err_and(|error| !matches!(error, zbus::Error::MethodError(..)))
        {
            // The bus may have restarted.
            *self.connection.lock().await = None;
            found = unit(&self.connection().await?, pid).await;
        }
        found.map_err(|error| SystemdError::Call(pid, error.into()))
    }

    async fn connection(&self) -> Result<Connection, SystemdError> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = &*current {
            return Ok(connection.clone());
        }
        let builder = match &self.settings.bus_address {
            Some(address) => Builder::address(address.as_str()),
            None => Builder::system(),
        };
        let connection = builder.build().await;
        let connection = connection.map_err(|error| SystemdError::Connect(error.into()))?;
        Ok(current.insert(connection).clone())
    }
}

/// The selector values of the unit of a process, as SPIRE's agent spells them.
async fn unit(bus: &Connection, pid: u32) -> zbus::Result<[String; 2]> {
    let (path, manager) = (
        "/org/freedesktop/systemd1",
        "org.freedesktop.systemd1.Manager",
    );
    let reply = bus.call_method(Some(SYSTEMD), path, Some(manager), "GetUnitByPID", &pid);
    let unit: OwnedObjectPath = reply.await?.body().deserialize()?;
    let id = property(bus, &unit, "Id").await?;
    let fragment_path = property(bus, &unit, "FragmentPath").await?;
    Ok([format!("id:{id}"), format!("fragment_path:{fragment_path}")])
}

async fn property(bus: &Connection, unit: &OwnedObjectPath, name: &str) -> zbus::Result<String> {
    let properties = Some("org.freedesktop.DBus.Properties");
    let arguments = ("org.freedesktop.systemd1.Unit", name);
    let reply = bus.call_method(Some(SYSTEMD), unit, properties, "Get", &arguments);
    let value: OwnedVariant = reply.await?.body().deserialize()?;
    String::try_from(value)
}
