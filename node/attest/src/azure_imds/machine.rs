//! The selectors of a virtual machine, from Azure Resource Graph and Resource Manager.

use serde_json::{Value, json};
use tonic::Code;

use crate::AttestError;
use crate::cloud::{Web, segment};
use crate::evidence::{Context as _, internal, invalid, json, refused};

/// A scale set has at most 1,000 machines.
const PAGES_MAX: usize = 100;

/// The resources of one subscription.
pub(super) struct Resources<'a> {
    pub(super) web: &'a Web,
    pub(super) endpoint: &'a str,
    pub(super) authorization: String,
    pub(super) subscription: &'a str,
    pub(super) allowed_tags: &'a [String],
}

impl Resources<'_> {
    /// `vm_id` must be a UUID, because it becomes part of a query.
    pub(super) async fn virtual_machine(&self, vm_id: &str) -> Result<Vec<String>, AttestError> {
        let query = format!(
            "resources | where type =~ 'microsoft.compute/virtualmachines' and properties.vmId == '{vm_id}' \
             | project id, name, location, tags, resourceGroup"
        );
        let machine = one(self.query(&query, "unable to get virtual machine").await?)?;
        let id = text(&machine["id"])
            .replace('\\', "\\\\")
            .replace('\'', "\\'");
        let query = format!(
            "resources | where type =~ 'microsoft.network/networkinterfaces' \
             and tostring(properties.virtualMachine.id) =~ '{id}' | project id, properties"
        );
        let interfaces = self
            .query(&query, "unable to get network interfaces")
            .await?;
        Ok(self.selectors(&machine, text(&machine["resourceGroup"]), &interfaces))
    }

    pub(super) async fn scale_set_instance(
        &self,
        name: &str,
        vm_id: &str,
    ) -> Result<Vec<String>, AttestError> {
        // The agent chose the name, and it becomes part of a query.
        let is_valid = name.len() <= 64
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        if !is_valid {
            return Err(invalid(
                "invalid VMSS name: must have 1 to 64 letters, digits, underscores, periods and hyphens",
            ));
        }
        let query = format!(
            "resources | where type =~ 'microsoft.compute/virtualmachinescalesets' and name == '{name}' | project id, resourceGroup"
        );
        let scale_set = one(self.query(&query, "unable to get VMSS info").await?)?;
        let group = text(&scale_set["resourceGroup"]);
        let mut url = format!(
            "{}/subscriptions/{}/resourceGroups/{}/providers/Microsoft.Compute/virtualMachineScaleSets/{name}/virtualMachines?api-version=2024-11-01",
            self.endpoint,
            segment(self.subscription),
            segment(group),
        );
        for _ in 0..PAGES_MAX {
            let page = self
                .web
                .get(&url, &[("authorization", &self.authorization)])
                .await;
            let page: Value = page
                .and_then(|page| json(&page))
                .or_internal("unable to list VMSS instances")?;
            if let Some(machine) = items(&page["value"])
                .iter()
                .find(|one| one["properties"]["vmId"] == vm_id)
            {
                let interfaces = &machine["properties"]["networkProfileConfiguration"]["networkInterfaceConfigurations"];
                let mut selectors = self.selectors(machine, group, items(interfaces));
                selectors.push(format!("vmss-name:{name}"));
                return Ok(selectors);
            }
            // The access token goes only to Resource Manager.
            let origin = |url: &str| url::Url::parse(url).ok().map(|url| url.origin());
            match page["nextLink"]
                .as_str()
                .filter(|next| origin(next) == origin(self.endpoint))
            {
                Some(next) => url = next.to_owned(),
                None => break,
            }
        }
        Err(internal(format!("VMSS instance {vm_id:?} not found")))
    }

    /// At least one row.
    async fn query(&self, query: &str, failed: &str) -> Result<Vec<Value>, AttestError> {
        let url = format!(
            "{}/providers/Microsoft.ResourceGraph/resources?api-version=2022-10-01",
            self.endpoint
        );
        let request = json!({"subscriptions": [self.subscription], "query": query, "options": {"resultFormat": "objectArray"}});
        let headers = [
            ("authorization", self.authorization.as_str()),
            ("content-type", "application/json"),
        ];
        let response = self.web.post(&url, &headers, request.to_string()).await;
        let response: Value = response.and_then(|body| json(&body)).or_internal(failed)?;
        match items(&response["data"]) {
            [] => Err(refused(Code::NotFound, "resource not found")),
            rows => Ok(rows.to_vec()),
        }
    }

    fn selectors(&self, machine: &Value, group: &str, interfaces: &[Value]) -> Vec<String> {
        let mut selectors = vec![
            format!("subscription-id:{}", self.subscription),
            format!("vm-name:{}", text(&machine["name"])),
            format!("vm-location:{}", text(&machine["location"])),
            format!("resource-group:{group}"),
        ];
        let tag = |key: &String| Some(format!("vm-tag:{key}:{}", machine["tags"][key].as_str()?));
        selectors.extend(self.allowed_tags.iter().filter_map(tag));
        for interface in interfaces.iter().map(|interface| &interface["properties"]) {
            let id = &interface["networkSecurityGroup"]["id"];
            if let (Some(group), Some(name)) = (
                part(id, "resourceGroups"),
                part(id, "networkSecurityGroups"),
            ) {
                selectors.push(format!("network-security-group:{group}:{name}"));
            }
            for configuration in items(&interface["ipConfigurations"]) {
                let id = &configuration["properties"]["subnet"]["id"];
                if let (Some(network), Some(subnet)) =
                    (part(id, "virtualNetworks"), part(id, "subnets"))
                {
                    selectors.push(format!("virtual-network:{network}"));
                    selectors.push(format!("virtual-network-subnet:{network}:{subnet}"));
                }
            }
        }
        selectors
    }
}

fn one(rows: Vec<Value>) -> Result<Value, AttestError> {
    let [row] = <[Value; 1]>::try_from(rows)
        .map_err(|_| internal("expected one result for resource at most"))?;
    Ok(row)
}

/// A resource ID alternates between kinds and names. Returns the name after `kind`.
fn part<'a>(id: &'a Value, kind: &str) -> Option<&'a str> {
    let segments: Vec<_> = id.as_str()?.split('/').skip(1).collect();
    segments
        .chunks(2)
        .find(|pair| pair[0] == kind)?
        .get(1)
        .copied()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
