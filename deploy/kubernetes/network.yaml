# Gossip is not authenticated, so any sender can make a member appear dead until its next heartbeats arrive.
# Only nodes and pods with the worker label may therefore reach the gossip port. The other ports require a
# token and are open to the whole cluster.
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
        - { port: native, protocol: TCP }
        - { port: http, protocol: TCP }
        - { port: faktory, protocol: TCP }
        - { port: amqp, protocol: TCP }
    - ports:
        - { port: gossip, protocol: UDP }
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: windlass }
        # Workers gossip from random ports. A worker without this label is monitored by its heartbeats only,
        # so its crash is detected a few seconds later.
        - namespaceSelector: {}
          podSelector:
            matchLabels: { windlass/gossip: "true" }
