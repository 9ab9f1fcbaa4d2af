//! The XML responses of `DescribeInstances` and `GetInstanceProfile`.

use std::collections::BTreeMap;

use roxmltree::Node;

use super::api::{parse_time, parse_xml, text, walk};
use super::document::Document;

/// A root volume that was attached this much later than the network interface, in seconds, may
/// have been changed at another instance.
const ATTACH_SECONDS_MAX: u64 = 60;

/// An EC2 instance.
pub(crate) struct Instance {
    pub(super) tags: BTreeMap<String, String>,
    /// IDs and names.
    groups: Vec<(String, String)>,
    /// Name of the instance profile.
    pub(super) profile: Option<String>,
    /// Whether it still has its first root volume.
    pub(super) block_device: Result<(), String>,
}

impl Instance {
    /// `None` if the response does not have the instance of the document.
    pub(crate) fn parse(xml: &str, document: &Document) -> Result<Option<Self>, String> {
        let xml = parse_xml(xml)?;
        let instances = walk(xml.root_element(), "reservationSet/item/instancesSet/item");
        let Some(instance) = instances
            .into_iter()
            .find(|one| text(*one, "instanceId") == document.instance_id)
        else {
            return Ok(None);
        };
        let pairs = |path: &str, first: &str, second: &str| {
            let items = walk(instance, path).into_iter();
            items
                .map(|item| (text(item, first).to_owned(), text(item, second).to_owned()))
                .collect::<Vec<_>>()
        };
        let profile = text(instance, "iamInstanceProfile/arn").rsplit_once('/');
        Ok(Some(Self {
            tags: pairs("tagSet/item", "key", "value").into_iter().collect(),
            groups: pairs("groupSet/item", "groupId", "groupName"),
            profile: profile.map(|(_, name)| name.to_owned()),
            block_device: check_block_device(instance),
        }))
    }

    pub(super) fn selectors(&self) -> Vec<String> {
        let tags = self
            .tags
            .iter()
            .map(|(key, value)| format!("tag:{key}:{value}"));
        let groups = self
            .groups
            .iter()
            .flat_map(|(id, name)| [format!("sg:id:{id}"), format!("sg:name:{name}")]);
        tags.chain(groups).collect()
    }
}

/// The ARNs of the roles of an instance profile.
pub(crate) fn roles(xml: &str) -> Result<Vec<String>, String> {
    let xml = parse_xml(xml)?;
    let arns = walk(
        xml.root_element(),
        "GetInstanceProfileResult/InstanceProfile/Roles/member/Arn",
    );
    Ok(arns
        .iter()
        .filter_map(Node::text)
        .map(str::to_owned)
        .collect())
}

fn check_block_device(instance: Node<'_, '_>) -> Result<(), String> {
    let mut attachments = walk(instance, "networkInterfaceSet/item/attachment").into_iter();
    let first = attachments.find(|attachment| text(*attachment, "deviceIndex") == "0");
    let first =
        first.ok_or("the EC2 instance network interface with device index 0 is inaccessible")?;
    if text(instance, "rootDeviceType") == "instance-store" {
        return Ok(());
    }
    let name = text(instance, "rootDeviceName");
    let root = walk(instance, "blockDeviceMapping/item")
        .into_iter()
        .find(|device| text(*device, "deviceName") == name);
    let root = root.ok_or_else(|| {
        format!("failed to locate the root device block mapping with name {name:?}")
    })?;
    match parse_time(text(first, "attachTime"))?.abs_diff(parse_time(text(root, "ebs/attachTime"))?)
    {
        0..=ATTACH_SECONDS_MAX => Ok(()),
        seconds => Err(format!(
            "failed checking the disparity device attach times, root BlockDeviceMapping and NetworkInterface[0] attach times differ by {seconds} seconds"
        )),
    }
}
