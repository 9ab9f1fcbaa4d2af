//! HTTP proxies. `HTTPS_PROXY` and `NO_PROXY` mean the same as for programs written in Go, such as
//! SPIRE's agent.

pub use chancery_http_client::{Proxy, ProxyError};
