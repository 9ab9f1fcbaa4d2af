//! Clients of the Kubernetes API server and the kubelet, for the server and the agent.
//!
//! | module | contents |
//! | --- | --- |
//! | `api_server` | requests and watches, with credentials that reload |
//! | [`token`] | verifies the tokens of service accounts |
//! | [`kubelet`] | the pods of one node |
//! | [`pod`] | the fields of a pod that attestation uses, and its selectors |
//! | [`object`] | finds an object of any type, and its selectors |
//! | [`cgroup`] | finds the pod and the container of a process |

mod api_server;
pub mod cgroup;
mod error;
pub mod kubelet;
pub mod object;
pub mod pod;
mod response;
pub mod token;

pub use api_server::{ApiServer, Resource, is_name};
pub use error::Error;
