# This file only documents the Secret. Create it with a command instead, so that no password ends up in a
# repository:
#
#   kubectl apply -f deploy/kubernetes/namespace.yaml
#   kubectl -n windlass create secret generic windlass \
#     --from-literal=store="postgres://windlass:PASSWORD@postgres-rw:5432/windlass?sslmode=require" \
#     --from-literal=admin-token="wl_$(openssl rand -hex 32)" \
#     --from-file=store-ca.pem=ca.pem
#
# If you use postgres.yaml, read PASSWORD and ca.pem from the Secrets that the operator creates:
#
#   kubectl -n windlass get secret postgres-app -o jsonpath='{.data.password}' | base64 -d
#   kubectl -n windlass get secret postgres-ca -o jsonpath='{.data.ca\.crt}' | base64 -d > ca.pem
apiVersion: v1
kind: Secret
metadata:
  name: windlass
  namespace: windlass
type: Opaque
stringData:
  # Percent-encode characters such as @ or / in the password.
  store: "postgres://windlass:PASSWORD@postgres-rw:5432/windlass?sslmode=require"
  # This token has all permissions. Create separate tokens for applications and people with
  # `windlass token create`.
  admin-token: "wl_REPLACE"
  # The CA that signed the database's certificate. If there is none, remove this key here and in windlass.yaml.
  store-ca.pem: "PEM"
