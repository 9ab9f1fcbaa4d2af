//! Signed requests to EC2, IAM, STS and Organizations.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use http::Method;
use roxmltree::Node;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::credentials::{self, AccessKey, Credentials};
use super::{Settings, sigv4};
use crate::cloud::{Cached, Endpoint, Web, form};
use crate::evidence::json;

/// Roles whose credentials are cached. Anyone with an AWS account can cause an attempt.
const ROLES_MAX: usize = 4096;

#[derive(Clone, Copy)]
pub(super) enum Service {
    Ec2,
    Iam,
    Sts,
    Organizations,
}

pub(super) struct Api {
    pub(super) web: Web,
    partition: String,
    endpoint: Option<Endpoint>,
    access_key: Option<AccessKey>,
    own: Cached<Credentials>,
    /// By ARN.
    roles: Mutex<BTreeMap<String, Arc<Cached<Credentials>>>>,
}

impl Api {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            web: Web::new(),
            partition: settings.partition.clone(),
            endpoint: settings.endpoint.clone(),
            access_key: settings.access_key.clone(),
            own: Cached::default(),
            roles: Mutex::default(),
        }
    }

    /// The server's own credentials, or those of a role, given by its account and name.
    pub(super) async fn credentials(
        &self,
        role: Option<(&str, &str)>,
        region: &str,
        now: i64,
    ) -> Result<Credentials, String> {
        let own = credentials::find(self, self.access_key.as_ref(), region, now);
        let own = self.own.get(now, own).await?;
        let Some((account, role)) = role else {
            return Ok(own);
        };
        let arn = format!("arn:{}:iam::{account}:role/{role}", self.partition);
        let cached = {
            let mut roles = self.roles.lock().unwrap_or_else(PoisonError::into_inner);
            if roles.len() >= ROLES_MAX {
                roles.clear();
            }
            Arc::clone(roles.entry(arn.clone()).or_default())
        };
        let assume = async {
            let request = [
                ("Action", "AssumeRole"),
                ("RoleArn", &arn),
                ("RoleSessionName", "chancery"),
            ];
            credentials::from_sts(
                &self
                    .query(Service::Sts, region, Some(&own), &request, now)
                    .await?,
            )
        };
        cached
            .get(now, assume)
            .await
            .map_err(|why| format!("cannot assume {arn}: {why}"))
    }

    /// Calls an action of the query protocol, and returns XML.
    pub(super) async fn query(
        &self,
        service: Service,
        region: &str,
        credentials: Option<&Credentials>,
        fields: &[(&str, &str)],
        now: i64,
    ) -> Result<String, String> {
        let version = match service {
            Service::Ec2 => "2016-11-15",
            Service::Iam => "2010-05-08",
            Service::Sts => "2011-06-15",
            Service::Organizations => "2016-11-28",
        };
        let body = format!("{}&Version={version}", form(fields));
        let headers = vec![(
            "content-type",
            "application/x-www-form-urlencoded; charset=utf-8".to_owned(),
        )];
        self.post((service, region), credentials, headers, body, now)
            .await
    }

    /// Calls an action of Organizations.
    pub(super) async fn organizations(
        &self,
        action: &str,
        credentials: &Credentials,
        input: &Value,
        now: i64,
    ) -> Result<Value, String> {
        let headers = vec![
            ("content-type", "application/x-amz-json-1.1".to_owned()),
            (
                "x-amz-target",
                format!("AWSOrganizationsV20161128.{action}"),
            ),
        ];
        let to = (Service::Organizations, self.home_region());
        json(
            self.post(to, Some(credentials), headers, input.to_string(), now)
                .await?
                .as_bytes(),
        )
    }

    /// The region of the partition's Organizations endpoint.
    pub(super) fn home_region(&self) -> &'static str {
        match self.partition.as_str() {
            "aws-cn" => "cn-northwest-1",
            "aws-us-gov" => "us-gov-west-1",
            _ => "us-east-1",
        }
    }

    async fn post(
        &self,
        (service, region): (Service, &str),
        credentials: Option<&Credentials>,
        mut headers: Vec<(&'static str, String)>,
        body: String,
        now: i64,
    ) -> Result<String, String> {
        let (name, region, host) = locate(service, region);
        let url = self.endpoint.as_ref().map_or_else(
            || format!("https://{host}/"),
            |endpoint| format!("{}/", endpoint.as_str()),
        );
        if let Some(credentials) = credentials {
            let url = url::Url::parse(&url).map_err(|error| error.to_string())?;
            sigv4::sign(credentials, (name, region), &url, &mut headers, &body, now)?;
        }
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        let response = self.web.send(Method::POST, &url, &headers, body).await?;
        let body = String::from_utf8_lossy(response.body()).into_owned();
        match response.status() {
            status if status.is_success() => Ok(body),
            status => Err(format!(
                "{name} returned {} {}",
                status.as_u16(),
                error_code(&body)
            )),
        }
    }
}

/// The name of a service, the region in its signatures, and its host. IAM has one per partition.
fn locate(service: Service, region: &str) -> (&'static str, &str, String) {
    let is_china = region.starts_with("cn-");
    let name = match service {
        Service::Iam if is_china => {
            return (
                "iam",
                "cn-north-1",
                "iam.cn-north-1.amazonaws.com.cn".into(),
            );
        }
        Service::Iam if region.starts_with("us-gov-") => {
            return ("iam", "us-gov-west-1", "iam.us-gov.amazonaws.com".into());
        }
        Service::Iam => return ("iam", "us-east-1", "iam.amazonaws.com".into()),
        Service::Ec2 => "ec2",
        Service::Sts => "sts",
        Service::Organizations => "organizations",
    };
    let suffix = if is_china { ".cn" } else { "" };
    (
        name,
        region,
        format!("{name}.{region}.amazonaws.com{suffix}"),
    )
}

/// Only the code: messages name the server's identity, and agents receive this text.
fn error_code(body: &str) -> String {
    let xml = parse_xml(body).ok();
    let code = xml.as_ref().and_then(|xml| {
        xml.descendants()
            .find(|node| node.has_tag_name("Code"))?
            .text()
    });
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    code.or(json["__type"].as_str())
        .unwrap_or_default()
        .to_owned()
}

/// Refuses document type definitions. The parser recurses, so the depth is limited first.
pub(super) fn parse_xml(xml: &str) -> Result<roxmltree::Document<'_>, String> {
    const DEPTH_MAX: usize = 64;
    let mut depth = 0usize;
    for tag in xml.split('<').skip(1) {
        match tag.split_once('>').map_or(tag, |(tag, _)| tag) {
            tag if tag.starts_with('/') => depth = depth.saturating_sub(1),
            tag if tag.starts_with(['?', '!']) || tag.ends_with('/') => {}
            _ if depth == DEPTH_MAX => return Err("the response is nested too deeply".into()),
            _ => depth += 1,
        }
    }
    roxmltree::Document::parse(xml).map_err(|error| format!("the response is not XML: {error}"))
}

/// The elements at a path of names below `node`.
pub(super) fn walk<'a, 'x>(node: Node<'a, 'x>, path: &str) -> Vec<Node<'a, 'x>> {
    path.split('/').fold(vec![node], |nodes, name| {
        let children = nodes.iter().flat_map(Node::children);
        children
            .filter(|child| child.tag_name().name() == name)
            .collect()
    })
}

/// The text of the first element at a path; empty if there is none.
pub(super) fn text<'a>(node: Node<'a, '_>, path: &str) -> &'a str {
    walk(node, path)
        .first()
        .and_then(Node::text)
        .unwrap_or_default()
}

/// Unix seconds.
pub(super) fn parse_time(text: &str) -> Result<i64, String> {
    let time =
        OffsetDateTime::parse(text, &Rfc3339).map_err(|_| format!("invalid time {text:?}"))?;
    Ok(time.unix_timestamp())
}
