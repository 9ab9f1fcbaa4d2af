//! The module tree of the packages. Its nesting is what the generated code expects when it refers
//! to types of other packages.
#![allow(
    missing_docs,
    unreachable_pub,
    rustdoc::all,
    clippy::all,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "generated code"
)]

/// Chancery's own APIs: between nodes, for administration, and for its agent.
pub mod chancery {
    pub mod access {
        pub mod v1 {
            tonic::include_proto!("chancery.access.v1");
        }
    }
    pub mod audit {
        pub mod v1 {
            tonic::include_proto!("chancery.audit.v1");
        }
    }
    pub mod backup {
        pub mod v1 {
            tonic::include_proto!("chancery.backup.v1");
        }
    }
    pub mod cluster {
        pub mod v1 {
            tonic::include_proto!("chancery.cluster.v1");
        }
    }
    pub mod department {
        pub mod v1 {
            tonic::include_proto!("chancery.department.v1");
        }
    }
    pub mod explain {
        pub mod v1 {
            tonic::include_proto!("chancery.explain.v1");
        }
    }
    pub mod federation {
        pub mod v1 {
            tonic::include_proto!("chancery.federation.v1");
        }
    }
    pub mod inspect {
        pub mod v1 {
            tonic::include_proto!("chancery.inspect.v1");
        }
    }
    pub mod host {
        pub mod v1 {
            tonic::include_proto!("chancery.host.v1");
        }
    }

    pub mod invite {
        pub mod v1 {
            tonic::include_proto!("chancery.invite.v1");
        }
    }
    pub mod keys {
        pub mod v1 {
            tonic::include_proto!("chancery.keys.v1");
        }
    }
    pub mod kubernetes {
        pub mod v1 {
            tonic::include_proto!("chancery.kubernetes.v1");
        }
    }
    pub mod ledger {
        pub mod v1 {
            tonic::include_proto!("chancery.ledger.v1");
        }
    }
    pub mod lock {
        pub mod v1 {
            tonic::include_proto!("chancery.lock.v1");
        }
    }
    pub mod migrate {
        pub mod v1 {
            tonic::include_proto!("chancery.migrate.v1");
        }
    }
    pub mod nested {
        pub mod v1 {
            tonic::include_proto!("chancery.nested.v1");
        }
    }
    pub mod oidc {
        pub mod v1 {
            tonic::include_proto!("chancery.oidc.v1");
        }
    }
    pub mod peer {
        pub mod v1 {
            tonic::include_proto!("chancery.peer.v1");
        }
    }
    pub mod region {
        pub mod v1 {
            tonic::include_proto!("chancery.region.v1");
        }
    }
    pub mod returns {
        pub mod v1 {
            tonic::include_proto!("chancery.returns.v1");
        }
    }
    pub mod rotation {
        pub mod v1 {
            tonic::include_proto!("chancery.rotation.v1");
        }
    }
    pub mod set {
        pub mod v1 {
            tonic::include_proto!("chancery.set.v1");
        }
    }
    pub mod settings {
        pub mod v1 {
            tonic::include_proto!("chancery.settings.v1");
        }
    }
    pub mod signing {
        pub mod v1 {
            tonic::include_proto!("chancery.signing.v1");
        }
    }
    pub mod swarm {
        pub mod v1 {
            tonic::include_proto!("chancery.swarm.v1");
        }
    }
    pub mod watch {
        pub mod v1 {
            tonic::include_proto!("chancery.watch.v1");
        }
    }
    pub mod web {
        pub mod v1 {
            tonic::include_proto!("chancery.web.v1");
        }
    }
    pub mod workload {
        pub mod v1 {
            tonic::include_proto!("chancery.workload.v1");
        }
    }
}

/// The part of Envoy's API that SDS needs.
pub mod envoy {
    pub mod config {
        pub mod core {
            pub mod v3 {
                tonic::include_proto!("envoy.config.core.v3");
            }
        }
    }
    pub mod extensions {
        pub mod transport_sockets {
            pub mod tls {
                pub mod v3 {
                    tonic::include_proto!("envoy.extensions.transport_sockets.tls.v3");
                }
            }
        }
    }
    pub mod service {
        pub mod discovery {
            pub mod v3 {
                tonic::include_proto!("envoy.service.discovery.v3");
            }
        }
        pub mod secret {
            pub mod v3 {
                tonic::include_proto!("envoy.service.secret.v3");
            }
        }
    }
    pub mod r#type {
        pub mod v3 {
            tonic::include_proto!("envoy.r#type.v3");
        }
    }
}

/// Google's error model.
pub mod google {
    pub mod rpc {
        tonic::include_proto!("google.rpc");
    }
}

/// gRPC's health check.
pub mod grpc {
    pub mod health {
        pub mod v1 {
            tonic::include_proto!("grpc.health.v1");
        }
    }
}

/// Istio's protocol for certificates.
pub mod istio {
    pub mod v1 {
        pub mod auth {
            tonic::include_proto!("istio.v1.auth");
        }
    }
}

/// SPIFFE's broker API.
pub mod spiffe {
    pub mod broker {
        tonic::include_proto!("spiffe.broker");
    }
}

/// SPIRE's APIs: server, agent and shared types.
pub mod spire {
    pub mod agent {
        pub mod debug {
            pub mod v1 {
                tonic::include_proto!("spire.agent.debug.v1");
            }
        }
    }
    pub mod api {
        pub mod agent {
            pub mod delegatedidentity {
                pub mod v1 {
                    tonic::include_proto!("spire.api.agent.delegatedidentity.v1");
                }
            }
            pub mod logger {
                pub mod v1 {
                    tonic::include_proto!("spire.api.agent.logger.v1");
                }
            }
        }
        pub mod server {
            pub mod agent {
                pub mod v1 {
                    tonic::include_proto!("spire.api.server.agent.v1");
                }
            }
            pub mod bundle {
                pub mod v1 {
                    tonic::include_proto!("spire.api.server.bundle.v1");
                }
            }
            pub mod debug {
                pub mod v1 {
                    tonic::include_proto!("spire.api.server.debug.v1");
                }
            }
            pub mod entry {
                pub mod v1 {
                    tonic::include_proto!("spire.api.server.entry.v1");
                    pub use crate::sync::SyncAuthorizedEntriesResponse;
                }
            }
            pub mod localauthority {
                pub mod v1 {
                    tonic::include_proto!("spire.api.server.localauthority.v1");
                }
            }
            pub mod logger {
                pub mod v1 {
                    tonic::include_proto!("spire.api.server.logger.v1");
                }
            }
            pub mod svid {
                pub mod v1 {
                    tonic::include_proto!("spire.api.server.svid.v1");
                }
            }
            pub mod trustdomain {
                pub mod v1 {
                    tonic::include_proto!("spire.api.server.trustdomain.v1");
                }
            }
        }
        pub mod types {
            tonic::include_proto!("spire.api.types");
        }
    }
}

/// The SPIFFE Workload API, which has no package.
pub mod workload {
    tonic::include_proto!("_");
}
