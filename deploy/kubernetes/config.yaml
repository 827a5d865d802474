# The non-secret settings that all nodes share. Per-node settings are flags in windlass.yaml. Nodes read this
# file at startup, so after a change run `kubectl -n windlass rollout restart statefulset/windlass`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: windlass
  namespace: windlass
data:
  windlass.toml: |
    # Listen on all addresses of the pod. This is only allowed because the Secret provides an access token.
    http = "0.0.0.0:7420"
    native = "0.0.0.0:7421"
    faktory = "0.0.0.0:7419"
    gossip = "0.0.0.0:7422"
    # For Celery and RabbitMQ clients, set this to "0.0.0.0:5672". The Service and the NetworkPolicy already
    # have that port.
    amqp = "off"
    # All nodes that share a database use the same cluster name. Each other cluster needs a different name.
    cluster = "windlass"
    # The headless Service resolves to one address per node, and all of them are tried.
    seed = "windlass-nodes:7422"
    # The host names that the HTTP port accepts. Add the names of your ingress.
    hosts = "windlass,windlass.windlass,windlass.windlass.svc,windlass.windlass.svc.cluster.local"
    # Limits the memory used for the jobs of each namespace. The pod's memory limit in windlass.yaml is
    # derived from this value.
    memory = "512MiB"
    store_file = "/etc/windlass/secret/store"
    admin_token_file = "/etc/windlass/secret/admin-token"
    log_format = "json"
