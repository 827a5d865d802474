# Generated from the chart by deploy/helm/manifests.
# Evict one node at a time when machines are drained. Each hands its namespaces over when it stops.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: windlass
  namespace: windlass
spec:
  maxUnavailable: 1
  # A pod that is not ready serves nothing, so it must not block the draining of its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: windlass }
