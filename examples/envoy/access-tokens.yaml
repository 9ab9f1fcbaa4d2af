# Envoy in front of a tool: it verifies the access tokens of the swarm `research`, checks their scopes, and passes the
# caller on in headers. See docs/guides/mcp-clients.md. In production, add TLS to the listener.
static_resources:
  listeners:
    - address: {socket_address: {address: 127.0.0.1, port_value: 8080}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: tool
                route_config:
                  virtual_hosts:
                    - name: all
                      domains: ["*"]
                      routes: [{match: {prefix: /}, route: {cluster: tool}}]
                http_filters:
                  - name: envoy.filters.http.jwt_authn
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
                      providers:
                        research:
                          issuer: https://oidc.example.org/oauth/research
                          audiences: [https://api.example.org]
                          remote_jwks:
                            http_uri: {uri: "https://oidc.example.org/oauth/research/keys", cluster: issuer, timeout: 2s}
                            cache_duration: 10s
                            async_fetch: {}
                          from_headers: [{name: Authorization, value_prefix: "Bearer "}]
                          claim_to_headers:
                            - {claim_name: sub, header_name: x-subject}
                            - {claim_name: act.sub, header_name: x-actor}
                            - {claim_name: jti, header_name: x-token-id}
                          payload_in_metadata: token
                          normalize_payload_in_metadata: {space_delimited_claims: [scope]}
                      rules: [{match: {prefix: /}, requires: {provider_name: research}}]
                  # GET needs the scope `read`. The scope `write` allows every method.
                  - name: envoy.filters.http.rbac
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC
                      rules:
                        policies:
                          read:
                            permissions: [{header: {name: ":method", string_match: {exact: GET}}}]
                            principals:
                              - sourced_metadata:
                                  metadata_matcher:
                                    filter: envoy.filters.http.jwt_authn
                                    path: [{key: token}, {key: scope}]
                                    value: {list_match: {one_of: {string_match: {exact: read}}}}
                          write:
                            permissions: [{any: true}]
                            principals:
                              - sourced_metadata:
                                  metadata_matcher:
                                    filter: envoy.filters.http.jwt_authn
                                    path: [{key: token}, {key: scope}]
                                    value: {list_match: {one_of: {string_match: {exact: write}}}}
                  - name: envoy.filters.http.router
                    typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
  clusters:
    - name: tool
      load_assignment:
        cluster_name: tool
        endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 8081}}}}]}]
    - name: issuer
      type: STRICT_DNS
      dns_lookup_family: V4_PREFERRED
      load_assignment:
        cluster_name: issuer
        endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: oidc.example.org, port_value: 443}}}}]}]
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          sni: oidc.example.org
          common_tls_context:
            tls_params: {tls_maximum_protocol_version: TLSv1_3}
            # Without this section Envoy accepts any certificate, and so anybody's keys.
            validation_context:
              trusted_ca: {filename: /etc/ssl/certs/ca-certificates.crt}
              match_typed_subject_alt_names: [{san_type: DNS, matcher: {exact: oidc.example.org}}]
