# Generated from the chart by deploy/helm/manifests.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: windlass
  namespace: windlass
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: windlass }
  policyTypes: [Ingress]
  ingress:
    - ports:
        - { port: amqp, protocol: TCP }
        - { port: faktory, protocol: TCP }
        - { port: http, protocol: TCP }
        - { port: native, protocol: TCP }
    # A worker that cannot reach this port is monitored by its heartbeats, which takes a few seconds longer.
    - ports:
        - { port: gossip, protocol: UDP }
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: windlass }
        - namespaceSelector: {}
          podSelector:
            matchLabels: { windlass/gossip: "true" }
