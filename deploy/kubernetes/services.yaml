# The Service for clients and workers. It selects any ready node, because standbys proxy connections to the
# owner.
apiVersion: v1
kind: Service
metadata:
  name: windlass
  namespace: windlass
  labels: { app.kubernetes.io/name: windlass }
spec:
  selector: { app.kubernetes.io/name: windlass }
  ports:
    - { name: native, port: 7421, targetPort: native }
    # The HTTP port accepts only IP addresses, localhost and configured host names (docs/operations.md,
    # "Ports and host names").
    - { name: http, port: 7420, targetPort: http }
    - { name: faktory, port: 7419, targetPort: faktory }
    # This port refuses connections until config.yaml enables AMQP.
    - { name: amqp, port: 5672, targetPort: amqp }
---
# The headless Service for gossip and for Prometheus. Its name resolves to the addresses of all nodes.
apiVersion: v1
kind: Service
metadata:
  name: windlass-nodes
  namespace: windlass
  labels: { app.kubernetes.io/name: windlass }
spec:
  clusterIP: None
  # Nodes must find each other before they are ready, because a standby is only ready once it knows the owner.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: windlass }
  ports:
    - { name: gossip, port: 7422, targetPort: gossip, protocol: UDP }
    - { name: http, port: 7420, targetPort: http }
