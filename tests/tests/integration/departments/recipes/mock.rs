//! Identity providers that enforce the conditions in their documentation, and a browser.
//!
//! One server on loopback has them all. The path of each issuer begins with its real host name.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_base::environment;
use serde_json::{Value, json};
use url::{Position, Url, form_urlencoded};

use crate::departments::issuer::Issuer;

/// The token of the servers' service account.
pub(super) const POD_TOKEN: &str = "s3cr3t-of-the-pod";

const GOOGLE: &str = "/accounts.google.com";
const OKTA: &str = "/example.okta.com";
const OKTA_CUSTOM: &str = "/example.okta.com/oauth2/default";
const ENTRA: &str = "/login.microsoftonline.com/TENANT/v2.0";
const AD_FS: &str = "/fs.example.org/adfs";

type Form = BTreeMap<String, String>;

pub(super) struct Mock {
    pub(super) url: String,
    pub(super) issuer: Issuer,
    /// The port in the registered redirect URI, for providers that compare it.
    port: u16,
}

impl Mock {
    pub(super) fn start(port: u16) -> anyhow::Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let mock = Arc::new(Self {
            url,
            issuer: Issuer::start()?,
            port,
        });
        let served = Arc::clone(&mock);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let _ = served.serve(&stream);
            }
        });
        Ok(mock)
    }

    pub(super) fn keys(&self) -> anyhow::Result<String> {
        call("GET", &self.issuer.url, "")
    }

    fn serve(&self, mut stream: &TcpStream) -> anyhow::Result<()> {
        let mut reader = BufReader::new(stream);
        let (mut head, mut body) = (String::new(), String::new());
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
        let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
        let length = header("content-length: ").unwrap_or("0").parse()?;
        reader.take(length).read_to_string(&mut body)?;
        let target = head.split(' ').nth(1).context("target")?;
        let (path, form) = target.split_once('?').unwrap_or((target, &body));
        let (status, body) = match self.answer(path, form, header("authorization: Bearer ")) {
            Ok(body) => (200, body),
            Err(error) => (401, json!({"error": error.to_string()})),
        };
        let body = body.to_string();
        let length = body.len();
        Ok(write!(
            stream,
            "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        )?)
    }

    fn answer(&self, path: &str, form: &str, bearer: Option<&str>) -> anyhow::Result<Value> {
        let mut providers = [GOOGLE, OKTA_CUSTOM, OKTA, ENTRA, AD_FS].into_iter();
        let Some((provider, path)) = providers.find_map(|one| Some((one, path.strip_prefix(one)?)))
        else {
            // kube-apiserver with `--anonymous-auth=false`.
            ensure!(
                path == "/openid/v1/jwks" && bearer == Some(POD_TOKEN),
                "Unauthorized"
            );
            return Ok(serde_json::from_str(&self.keys()?)?);
        };
        let issuer = format!("{}{provider}", self.url);
        Ok(match path {
            "/.well-known/openid-configuration" => json!({
                "issuer": issuer, "jwks_uri": self.issuer.url, "authorization_endpoint": format!("{issuer}/authorize"),
                "token_endpoint": format!("{issuer}/token"), "userinfo_endpoint": format!("{issuer}/userinfo"),
            }),
            "/authorize" => self.authorize(provider, form)?,
            "/token" => self.token(provider, &issuer, &parse(form))?,
            "/userinfo" if provider == OKTA && bearer.is_some() => {
                json!({"sub": "1", "email": "alice@example.org", "email_verified": true, "groups": ["ops"]})
            }
            _ => json!({"sub": "1"}),
        })
    }

    /// Alice agrees at once. Returns what the browser does next. The code is the request itself.
    fn authorize(&self, provider: &str, query: &str) -> anyhow::Result<Value> {
        let request = parse(query);
        let known = match provider {
            GOOGLE | OKTA_CUSTOM | ENTRA => "openid email profile",
            OKTA => "openid email profile groups",
            _ => "openid allatclaims https://chancery.example.org/allatclaims",
        };
        let is_known = |scope| known.split(' ').any(|one| one == scope);
        ensure!(request["scope"].split(' ').all(is_known), "invalid_scope");
        let host = if provider == ENTRA {
            "localhost"
        } else {
            "127.0.0.1"
        };
        let redirect = &request["redirect_uri"];
        ensure!(
            *redirect == format!("http://{host}:{}/callback", self.port),
            "redirect_uri_mismatch"
        );
        let form = format!(
            "state={}&code={}",
            request["state"],
            URL_SAFE_NO_PAD.encode(query)
        );
        Ok(match is_posted(&request) {
            true => json!(["POST", redirect, form]),
            false => json!(["GET", format!("{redirect}?{form}"), ""]),
        })
    }

    fn token(&self, provider: &str, issuer: &str, form: &Form) -> anyhow::Result<Value> {
        let request = parse(&String::from_utf8(URL_SAFE_NO_PAD.decode(&form["code"])?)?);
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, form["code_verifier"].as_bytes()));
        ensure!(challenge == request["code_challenge"], "invalid_grant");
        ensure!(
            form.contains_key("client_secret") == (provider == GOOGLE),
            "invalid_client"
        );
        let has = |scope| request["scope"].split(' ').any(|one| one == scope);
        let email = "alice@example.org";
        let mut claims = match provider {
            GOOGLE if has("email") => {
                json!({"email": email, "email_verified": true, "hd": "example.org"})
            }
            // The organization's own server has the rest only at its userinfo endpoint.
            OKTA if has("email") && has("groups") => json!({"email": email}),
            OKTA_CUSTOM if has("email") => {
                json!({"email": email, "email_verified": true, "groups": ["ops"]})
            }
            ENTRA if has("profile") => json!({"oid": "2", "groups": ["ops"]}),
            AD_FS if has("https://chancery.example.org/allatclaims") && is_posted(&request) => {
                json!({"upn": email, "groups": ["ops"], "policy": "chancery"})
            }
            AD_FS => json!({"upn": email}),
            _ => json!({}),
        };
        let audience = if provider == OKTA {
            issuer
        } else {
            "api://default"
        };
        let access_token = self.issuer.sign(json!({"aud": audience}))?;
        let hash = digest(&SHA256, access_token.as_bytes());
        let now = environment::now();
        let usual = json!({
            "iss": issuer, "aud": form["client_id"], "sub": "1", "nonce": request["nonce"], "iat": now, "exp": now + 600,
            "at_hash": URL_SAFE_NO_PAD.encode(&hash.as_ref()[..16]),
        });
        for (name, value) in usual.as_object().into_iter().flatten() {
            claims[name] = value.clone();
        }
        Ok(json!({"id_token": self.issuer.sign(claims)?, "access_token": access_token}))
    }
}

/// Opens a provider's page, and returns to `chancery login`.
pub(super) fn browse(url: &str) -> anyhow::Result<()> {
    let [method, url, form]: [String; 3] = serde_json::from_str(&call("GET", url, "")?)?;
    call(&method, &url, &form).map(drop)
}

fn call(method: &str, url: &str, body: &str) -> anyhow::Result<String> {
    let url = Url::parse(url)?;
    let mut stream = TcpStream::connect(("127.0.0.1", url.port().context("port")?))?;
    let (target, length) = (&url[Position::BeforePath..], body.len());
    stream.write_all(
        format!("{method} {target} HTTP/1.1\r\nContent-Length: {length}\r\n\r\n").as_bytes(),
    )?;
    stream.write_all(body.as_bytes())?;
    match std::io::read_to_string(stream)?.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        response => bail!("{url}: {response:?}"),
    }
}

fn parse(form: &str) -> Form {
    form_urlencoded::parse(form.as_bytes())
        .into_owned()
        .collect()
}

fn is_posted(request: &Form) -> bool {
    request
        .get("response_mode")
        .is_some_and(|mode| mode == "form_post")
}
