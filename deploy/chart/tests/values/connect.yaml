# Flows, with what belongs to them.
existingSecret: berth-own
feed: {kinds: [cart]}
settings: {telemetry: {format: json}}
connect:
  token: {secret: connect-key, key: key}
  variableSecrets: [shop-database]
  fileSecrets: [broker.tls]
  flows:
    carts:
      from: [{feed: cart, view: states}]
      to: {postgres: SHOP_URL, table: carts}
    orders:
      from:
        - {kafka: "broker:9093", topic: orders, tls: {ca_file: /etc/berth/connect/broker.tls/ca.crt}, properties: {fetch.wait.max.ms: 100}}
        - {webhook: "0.0.0.0:8088", secret: ORDERS_SECRET}
      steps:
        - jq: |
            .data | select(.quantity > 0)
            | {kind: "cart", id: .customer, command: "add-item", body: .item}
      to: {commands: true}
      dead_letters: {postgres: SHOP_URL, table: failed_orders}
networkPolicy: {adminFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]}
