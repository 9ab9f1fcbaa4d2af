//! Encodes messages as the details of errors.

use prost::Message;
use prost_types::Any;
use tonic::{Code, Status};

use crate::chancery::cluster::v1::WriteFailure;
use crate::chancery::set::v1::Problem;
use crate::google::rpc;

const WRITE_FAILURE: &str = "type.googleapis.com/chancery.cluster.v1.WriteFailure";
const SET_PROBLEM: &str = "type.googleapis.com/chancery.set.v1.Problem";

impl WriteFailure {
    /// An `Unavailable` error with this detail.
    #[must_use]
    pub fn into_status(self, message: &str) -> Status {
        with_detail(Code::Unavailable, message, WRITE_FAILURE, &self)
    }

    /// This detail of an error, if it has one.
    #[must_use]
    pub fn of(status: &Status) -> Option<Self> {
        detail(status, WRITE_FAILURE)
    }
}

impl Problem {
    /// An error with the problem's message, and with the problem as its detail.
    #[must_use]
    pub fn into_status(self, code: Code) -> Status {
        with_detail(code, &self.message, SET_PROBLEM, &self)
    }

    /// This detail of an error, if it has one.
    #[must_use]
    pub fn of(status: &Status) -> Option<Self> {
        detail(status, SET_PROBLEM)
    }
}

fn with_detail(code: Code, message: &str, type_url: &str, detail: &impl Message) -> Status {
    let details = rpc::Status {
        code: code.into(),
        message: message.to_owned(),
        details: vec![Any {
            type_url: type_url.to_owned(),
            value: detail.encode_to_vec(),
        }],
    };
    Status::with_details(code, message, details.encode_to_vec().into())
}

fn detail<M: Message + Default>(status: &Status, type_url: &str) -> Option<M> {
    let details = rpc::Status::decode(status.details()).ok()?;
    let detail = details
        .details
        .iter()
        .find(|any| any.type_url == type_url)?;
    M::decode(detail.value.as_slice()).ok()
}
