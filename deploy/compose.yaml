# A cluster of three nodes and two gateways behind nginx, on one machine, for trying it out:
#   docker build --file deploy/image/Dockerfile --tag berth:0.8.0 .      (or deploy/image/build image && docker load --input berth.tar)
#   docker compose --file deploy/compose.yaml up --wait
#   curl -H 'Content-Type: application/json' -d '{"by":1}' http://127.0.0.1:8080/v1/entities/counter/visits/add
# The console is at http://127.0.0.1:8090/. The change feed, imports and queries need the two settings that are comments below.
#
# Needs Docker Compose 2.23.1 or later. You need no credentials: only this machine reaches nginx, and nothing else reaches the cluster's own
# network. For anything else use the chart in deploy/chart, which is closed by default.

x-node: &node
  image: ${BERTH_IMAGE:-berth:0.8.0}
  entrypoint: [/bin/berth-node]
  networks: [cluster]
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # All nodes stop together here, and their data stays in the volumes: nobody has to take over, as SIGTERM would ask for.
  stop_signal: SIGINT
  stop_grace_period: 30s
  healthcheck: &health
    test: [CMD, /bin/berth, status, --url, "http://127.0.0.1:7490"]
    interval: 5s
    timeout: 12s
    start_period: 60s

x-node-environment: &node-environment
  BERTH_LISTEN: 0.0.0.0:7400
  BERTH_DATA_DIR: /data/node
  BERTH_CLUSTER__SEEDS: node-1:7400,node-2:7400,node-3:7400
  BERTH_CLUSTER__EXPECT: "3"
  BERTH_PEER__ALLOW_INSECURE: "true"
  # The setting feed.kinds, for the change feed, connectors and imports:
  # BERTH_FEED__KINDS: "*"
  # The setting indexes, here for the queries of the README:
  # BERTH_INDEXES: '[{kind = "cart", on = ["status", "totalCents"]}]'

x-gateway: &gateway
  image: ${BERTH_IMAGE:-berth:0.8.0}
  entrypoint: [/bin/berth-gateway]
  networks: [cluster]
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Accepts for 5 s more, and lets requests end.
  stop_grace_period: 60s
  environment:
    BERTH_LISTEN: 0.0.0.0:8080
    BERTH_NODES: node-1:7400,node-2:7400,node-3:7400
    BERTH_AUTH__ALLOW_ANONYMOUS: "true"
    BERTH_ADMIN_LISTEN: 0.0.0.0:8090
    BERTH_ADMIN_AUTH__ANONYMOUS_ROLES: read
    # Beyond loopback, the console shows entities only for a key. nginx sends this one, which is no secret.
    BERTH_ADMIN_AUTH__KEYS: '[{name = "console", hash = "sha256:44c31d11a5534002c52e42ac3e99c10ef266a00eb3c71db69fa17b783a2a9985", roles = ["admin"]}]'
    BERTH_PEER__ALLOW_INSECURE: "true"
  healthcheck:
    <<: *health
    # Succeeds once the gateway has heard of the shards.
    test: [CMD, /bin/berth, status, --url, "http://127.0.0.1:8090"]

services:
  node-1:
    <<: *node
    environment: {<<: *node-environment, BERTH_ADVERTISE: "node-1:7400"}
    volumes: ["node-1:/data"]
  node-2:
    <<: *node
    environment: {<<: *node-environment, BERTH_ADVERTISE: "node-2:7400"}
    volumes: ["node-2:/data"]
  node-3:
    <<: *node
    environment: {<<: *node-environment, BERTH_ADVERTISE: "node-3:7400"}
    volumes: ["node-3:/data"]

  gateway-1: *gateway
  gateway-2: *gateway

  nginx:
    image: nginx:1.28-alpine
    networks: [cluster, public]
    restart: unless-stopped
    ports: ["127.0.0.1:${BERTH_PORT:-8080}:8000", "127.0.0.1:${BERTH_CONSOLE_PORT:-8090}:8001"]
    depends_on:
      gateway-1: {condition: service_healthy}
      gateway-2: {condition: service_healthy}
    configs:
      - {source: nginx, target: /etc/nginx/nginx.conf}

networks:
  cluster:
    internal: true
  public: {}

volumes:
  node-1: {}
  node-2: {}
  node-3: {}

configs:
  # deploy/proxies/nginx.conf with the names of this file in place of ports; shared/manual/operate/proxies.md says why each line is there.
  nginx:
    content: |
      events {
      }
      http {
          upstream berth {
              server gateway-1:8080 max_fails=0;
              server gateway-2:8080 max_fails=0;
              keepalive 64;
              keepalive_timeout 20s;
          }
          client_max_body_size 2m;
          large_client_header_buffers 4 96k;
          proxy_buffer_size 16k;
          proxy_buffers 8 16k;
          gzip on;
          gzip_proxied any;
          gzip_min_length 1024;
          gzip_types application/json application/problem+json;
          server {
              listen 8000;
              location / {
                  proxy_pass http://berth;
                  proxy_http_version 1.1;
                  proxy_set_header Connection "";
                  proxy_set_header Host $$http_host;
                  proxy_set_header X-Forwarded-For $$proxy_add_x_forwarded_for;
                  proxy_read_timeout 60s;
                  proxy_next_upstream error timeout;
                  proxy_next_upstream_tries 2;
              }
          }
          # The console's rates are those of one gateway, so it does not alternate between them.
          upstream console {
              server gateway-1:8090;
              server gateway-2:8090 backup;
          }
          # Other names are refused, or any web page could point its own name at this port and get the key's rights.
          server {
              listen 8001 default_server;
              return 421 "Open the console under the name localhost or 127.0.0.1.\n";
          }
          server {
              listen 8001;
              server_name localhost 127.0.0.1;
              location = / {
                  proxy_pass http://console;
              }
              location /console {
                  proxy_pass http://console;
                  proxy_http_version 1.1;
                  proxy_set_header Host $$http_host;
                  proxy_set_header Authorization "Bearer compose-console";
              }
          }
      }
