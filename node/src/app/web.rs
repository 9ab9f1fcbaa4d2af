//! The public HTTPS endpoints: the trust bundle, OIDC discovery and the token endpoint. And the client of other trust
//! domains' bundle endpoints.

use std::sync::Arc;

use anyhow::Context as _;
use chancery_base::errors::chain;
use chancery_oauth::TokenEndpoint;
use chancery_platform::PlatformEndpoint;
use chancery_server_config::{Config, OidcListener, ServingCertificate};
use chancery_tls::files::FileCertificate;
use chancery_transport::ListenError;
use chancery_web::acme::{AcmeStore, Keeper, Members};
use chancery_web::bundle::{BundleSite, BundleSource};
use chancery_web::listener::{Endpoint, serve, tls};
use chancery_web::oidc::{Discovery, OidcSite};
use chancery_web::{Port, Site};
use rustls::server::ResolvesServerCert;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::api::Api;
use super::parts::Parts;
use super::ports::bind_error;

/// Folder below the data directory with certificates from an ACME server.
const FOLDER: &str = "acme";

/// The bound ports of the endpoints.
pub(super) struct WebPorts {
    bundle: Option<Port>,
    oidc: Option<Port>,
}

impl WebPorts {
    pub(super) async fn bind(config: &Config) -> anyhow::Result<Self> {
        let tcp = async |key, address| {
            Port::tcp(address)
                .await
                .map_err(|source| bind_error(key, &ListenError::Bind { address, source }))
        };
        let bundle = match &config.web.bundle {
            Some(bundle) => {
                Some(tcp("[federation.bundle_endpoint] address", bundle.address).await?)
            }
            None => None,
        };
        let oidc = match config.web.oidc.as_ref().map(|oidc| &oidc.listener) {
            Some(OidcListener::Tcp(address, _)) => Some(tcp("[oidc] address", *address).await?),
            Some(OidcListener::Unix(path)) => {
                let bound = Port::unix(path);
                Some(
                    bound
                        .map_err(|e| anyhow::anyhow!("[oidc] listen_socket_path: {}", chain(&e)))?,
                )
            }
            None => None,
        };
        Ok(Self { bundle, oidc })
    }
}

/// The certificates that the endpoints get by ACME.
pub(super) fn acme_store(config: &Config) -> anyhow::Result<AcmeStore> {
    AcmeStore::open(&config.data_dir.join(FOLDER), config.web.acme())
        .map_err(|e| anyhow::anyhow!("cannot open the folder of ACME certificates: {}", chain(&e)))
}

/// Puts the platforms of the configuration in force. Only a node that serves them fetches their keys.
pub(super) fn start_platforms(parts: &Parts, tasks: &mut JoinSet<()>) -> anyhow::Result<()> {
    let (platforms, config) = (&parts.platforms, &parts.config);
    platforms.set_admin_ids(&config.admin_ids);
    if config.web.oidc.is_some() {
        tasks.spawn(platforms.clone().keep_keys());
    }
    platforms
        .replace(&config.platforms)
        .map_err(anyhow::Error::msg)
}

/// Serves the endpoints until `stop`, and keeps their certificates valid.
pub(super) fn serve_web(
    parts: &Parts,
    ports: WebPorts,
    api: &Api,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    let Parts {
        config,
        cluster,
        issuance,
        node,
        ..
    } = parts;
    let members = Members::new(
        cluster.state.clone(),
        cluster.peer_keys.clone(),
        node.peer_tls.clone(),
        config.cluster.peers.len(),
    );
    for domain in issuance.acme.domains() {
        let keeper = Keeper::new(domain.clone(), issuance.acme.clone(), members.clone());
        tasks.spawn(keeper.run());
    }
    tasks.spawn(parts.federation.clone().run());
    tasks.spawn(parts.federation.clone().report());
    // Such an issuer has a key set even without a listener, because `oidc export` may publish it.
    let jwt_issuer = config.issuance.jwt_issuer.as_deref();
    if jwt_issuer.is_some_and(|url| Discovery::new(url, None).is_ok()) {
        tasks.spawn(parts.oidc_keys.clone().report());
    }
    let issuer = issuance.issuer.clone();
    let source: BundleSource = Arc::new(move || issuer.bundle());
    let mut spawn = |name, port, certificate: Option<&ServingCertificate>, site: Arc<dyn Site>| {
        let certificate = certificate
            .map(|of| resolver(parts, of, tasks))
            .transpose()?;
        let tls =
            certificate.map(|of| tls(of, Arc::clone(&parts.host.clock), config.web_tls.provider()));
        let endpoint = Endpoint {
            name,
            tls: tls.transpose()?,
            site,
        };
        let descriptors = parts.host.descriptors.clone();
        tasks.spawn(serve(port, endpoint, descriptors, stop.clone()));
        anyhow::Ok(())
    };
    if let (Some(port), Some(bundle)) = (ports.bundle, &config.web.bundle) {
        let site = BundleSite::new(source, bundle.refresh_hint);
        spawn("bundle", port, Some(&bundle.certificate), Arc::new(site))
            .context("[federation.bundle_endpoint]")?;
    }
    if let (Some(port), Some(oidc)) = (ports.oidc, &config.web.oidc) {
        let certificate = match &oidc.listener {
            OidcListener::Tcp(_, certificate) => Some(certificate),
            OidcListener::Unix(_) => None,
        };
        let site = OidcSite::new(oidc.discovery.clone(), parts.oidc_keys.clone())
            .with_swarms(parts.swarms.issuers.clone());
        let (state, issuers) = (cluster.state.clone(), parts.swarms.issuers.clone());
        let minter = api.minter.clone();
        let site: Arc<dyn Site> = match config.web.token_endpoint {
            Some(limits) => Arc::new(TokenEndpoint::new(site, state, issuers, limits, minter)),
            None => Arc::new(site),
        };
        let site = PlatformEndpoint::new(
            site,
            oidc.discovery.issuer(),
            config.web.platform_rate_per_source,
            Arc::clone(&api.exchange),
            parts.process.audit.clone(),
        );
        spawn("oidc", port, certificate, Arc::new(site)).context("[oidc]")?;
    }
    Ok(())
}

fn resolver(
    parts: &Parts,
    certificate: &ServingCertificate,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<Arc<dyn ResolvesServerCert>> {
    Ok(match certificate {
        ServingCertificate::Svid => parts.issuance.tls.certificate(),
        ServingCertificate::Files(files) => {
            let loaded = FileCertificate::load(files.clone());
            let loaded = loaded.map_err(|e| anyhow::anyhow!("serving_cert_file: {}", chain(&e)))?;
            tasks.spawn(Arc::clone(&loaded).follow());
            loaded
        }
        ServingCertificate::Acme(settings) => parts.issuance.acme.certificate(&settings.domain),
    })
}
