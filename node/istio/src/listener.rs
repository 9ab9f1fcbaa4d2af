//! The certificate of the port. It is renewed with the server SVID, whose authority signs it.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_base::errors::chain;
use chancery_conditions::catalogue::server::ISTIO_FAILING;
use chancery_identity::id::SpiffeId;
use chancery_issuance::authority::ServerSvid;
use chancery_transport::TlsState;

use crate::IstioCa;

const INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The certificate that is served.
struct Served {
    id: SpiffeId,
    /// The server SVID at the time of its issue.
    server_svid: Arc<Vec<Vec<u8>>>,
    /// Unix seconds. A department's limit can make it shorter than the server SVID.
    renew_at: i64,
    expires_at: i64,
}

impl IstioCa {
    /// Keeps a valid certificate in `tls`. Never returns.
    pub async fn keep_certificate(self: Arc<Self>, server_svid: ServerSvid, tls: Arc<TlsState>) {
        let mut served: Option<Served> = None;
        loop {
            let now = self.server.state.own_clock();
            if served.take_if(|served| served.expires_at <= now).is_some() {
                tls.set_identity(None);
            }
            // Other conditions say why a server has no SVID.
            let failure = match server_svid.chain() {
                Some(current) => self.renew(&mut served, current, &tls, now).await.err(),
                None => None,
            };
            let cause = (failure.as_ref())
                .map(|why| format!("the certificate of istio.address cannot be issued: {why}"));
            ISTIO_FAILING.set("listener", cause);
            next_tick(failure.map_or(INTERVAL, |_| RETRY_PAUSE)).await;
        }
    }

    async fn renew(
        &self,
        served: &mut Option<Served>,
        server_svid: Arc<Vec<Vec<u8>>>,
        tls: &TlsState,
        now: i64,
    ) -> Result<(), String> {
        self.check_allowed()?;
        let id = self.own_id("ca")?;
        if served.as_ref().is_some_and(|served| {
            served.id == id
                && Arc::ptr_eq(&served.server_svid, &server_svid)
                && now < served.renew_at
        }) {
            return Ok(());
        }
        let signed = self.server.issuer.sign_listener_svid(&id, &self.dns_names);
        let (identity, expires_at) = signed.await.map_err(|error| chain(&error))?;
        tls.set_identity(Some(identity));
        *served = Some(Served {
            id,
            server_svid,
            renew_at: now + (expires_at - now) * 2 / 3,
            expires_at,
        });
        Ok(())
    }
}
