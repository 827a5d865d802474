# kubectl apply -k deploy/kubernetes
#
# Before the first deployment, create the Secret as described in secret.yaml, and provide a PostgreSQL
# database. If the CloudNativePG operator is installed, postgres.yaml creates one. It is not listed below
# because most clusters use an external database.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: windlass
resources:
  - namespace.yaml
  - config.yaml
  - services.yaml
  - windlass.yaml
  - disruption.yaml
  - network.yaml
# Copies the configuration into the pods, so that a change restarts them.
replacements:
  - source: { kind: ConfigMap, name: windlass, fieldPath: "data.[windlass.toml]" }
    targets:
      - select: { kind: StatefulSet, name: windlass }
        fieldPaths: [spec.template.metadata.annotations.windlass/config]
images:
  # Set this to the registry to which you pushed the image built from deploy/docker/Dockerfile.
  - name: windlass
    newName: registry.example/windlass
    newTag: "0.2.0"
