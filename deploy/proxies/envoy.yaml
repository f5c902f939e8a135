# Envoy before two gateways. shared/manual/operate/proxies.md has the requirements.
static_resources:
  listeners:
    - name: public
      address:
        socket_address: { address: 127.0.0.1, port_value: 8000 }
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: public
                # Room for 64 KiB of headers and a token of 16 KiB. The default is 60.
                max_request_headers_kb: 96
                # Ids arrive as they were sent.
                normalize_path: false
                path_with_escaped_slashes_action: KEEP_UNCHANGED
                route_config:
                  virtual_hosts:
                    - name: berth
                      domains: ["*"]
                      routes:
                        # Only gRPC uses HTTP/2 towards the gateways. A Watch is silent while its entity does not change.
                        - match: { prefix: "/", grpc: {} }
                          route:
                            cluster: berth-grpc
                            timeout: 0s
                            idle_timeout: 3600s
                            retry_policy: { retry_on: "connect-failure,refused-stream", num_retries: 2 }
                        # A socket lasts for as long as its page; the gateway's pings come every 10 s. It may have a path prefix.
                        - match: { safe_regex: { regex: ".*/v1/socket" } }
                          route:
                            cluster: berth
                            upgrade_configs: [{ upgrade_type: websocket }]
                            timeout: 0s
                            idle_timeout: 60s
                            retry_policy: { retry_on: connect-failure, num_retries: 2 }
                        # Live history lasts for as long as it is read; the gateway's pings come every 15 s at most.
                        - match:
                            prefix: "/"
                            headers:
                              - name: accept
                                string_match: { contains: text/event-stream }
                          route: { cluster: berth, timeout: 0s, idle_timeout: 60s }
                        # Above the gateway's longest answer (30 s).
                        - match: { prefix: "/" }
                          route:
                            cluster: berth
                            timeout: 40s
                            # Only what reached no gateway is sent to another one.
                            retry_policy: { retry_on: connect-failure, num_retries: 2 }
                http_filters:
                  - name: envoy.filters.http.compressor
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor
                      response_direction_config:
                        common_config:
                          min_content_length: 1024
                        # Envoy drops strong tags of what it compresses, unless it may make them weak.
                        weaken_etag_on_compress: true
                      compressor_library:
                        name: gzip
                        typed_config:
                          "@type": type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router

  clusters:
    - name: berth
      type: STATIC
      connect_timeout: 2s
      # It needs no credential, and fails while a gateway starts, stops, or reaches no node.
      health_checks: &checks
        - http_health_check: { path: /readyz }
          interval: 1s
          # The default is a minute, until the first request has come.
          no_traffic_interval: 1s
          timeout: 2s
          unhealthy_threshold: 2
          healthy_threshold: 1
      # Each open page holds a connection and a request. The default allows 1,024 of each.
      circuit_breakers: &limits
        thresholds: [{ max_connections: 16384, max_requests: 16384 }]
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: { http_protocol_options: {} }
          # Below the 30 s after which a gateway closes idle connections (idle_timeout).
          common_http_protocol_options: { idle_timeout: 20s }
      load_assignment:
        cluster_name: berth
        endpoints:
          - lb_endpoints: &gateways
              - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 8081 } } }
              - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 8082 } } }

    - name: berth-grpc
      type: STATIC
      connect_timeout: 2s
      health_checks: *checks
      circuit_breakers: *limits
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: { http2_protocol_options: {} }
          common_http_protocol_options: { idle_timeout: 20s }
      load_assignment:
        cluster_name: berth-grpc
        endpoints:
          - lb_endpoints: *gateways
