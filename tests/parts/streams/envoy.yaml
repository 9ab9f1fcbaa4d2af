# Passes a connection on to the Go workload, with mutual TLS on both sides. It asks for no identity by name, so it gets the first.
node: {id: streams, cluster: streams}
admin: {address: {socket_address: {address: 127.0.0.1, port_value: 19901}}}
static_resources:
  listeners:
    - address: {socket_address: {address: 127.0.0.1, port_value: 19443}}
      filter_chains:
        - transport_socket:
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              require_client_certificate: true
              disable_stateless_session_resumption: true
              disable_stateful_session_resumption: true
              common_tls_context: &secrets
                tls_certificate_sds_secret_configs:
                  - name: default
                    sds_config: &agent
                      api_config_source:
                        api_type: GRPC
                        grpc_services: [{envoy_grpc: {cluster_name: agent}}]
                validation_context_sds_secret_config: {name: ROOTCA, sds_config: *agent}
          filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: go
                cluster: go
  clusters:
    - name: go
      load_assignment:
        cluster_name: go
        endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: $port}}}}]}]
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          max_session_keys: 0
          common_tls_context: *secrets
    - name: agent
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: {http2_protocol_options: {}}
      load_assignment:
        cluster_name: agent
        endpoints: [{lb_endpoints: [{endpoint: {address: {pipe: {path: "$socket"}}}}]}]
