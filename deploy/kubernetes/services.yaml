# Generated from the chart by deploy/helm/manifests.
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
    - { name: amqp, port: 5672, targetPort: amqp, appProtocol: tcp }
    - { name: faktory, port: 7419, targetPort: faktory, appProtocol: tcp }
    - { name: http, port: 7420, targetPort: http, appProtocol: tcp }
    - { name: native, port: 7421, targetPort: native, appProtocol: tcp }
---
# The headless Service for gossip and for Prometheus. Its name resolves to the addresses of all nodes.
apiVersion: v1
kind: Service
metadata:
  name: windlass-nodes
  namespace: windlass
  labels: { app.kubernetes.io/name: windlass, app.kubernetes.io/component: nodes }
spec:
  clusterIP: None
  # Nodes must find each other before they are ready, because a standby is only ready once it knows the owner.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: windlass }
  ports:
    - { name: gossip, port: 7422, targetPort: gossip, protocol: UDP }
    - { name: http, port: 7420, targetPort: http, appProtocol: tcp }
