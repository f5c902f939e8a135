apiVersion: v2
name: berth
description: Stateful services that run as if they were stateless. Nodes keep event-sourced entities, gateways serve REST and gRPC.
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.20.0-0"
keywords: [event-sourcing, stateful, entities]
