# The model `demo` on a small node, with API keys. release.py creates the claim and the Secrets.
image: {registry: localhost, tag: tested, pullPolicy: Never}
models:
  demo:
    model: /models/demo/a
    volume: {persistentVolumeClaim: {claimName: models}}
    tensorParallel: 2
    replicas: 2
gateway:
  resources: {requests: {cpu: 10m, memory: 64Mi}}
  secrets: {keys: keys}
  config: |
    [limits]
    score_cache = "0B"

    [keys]
    file = "/etc/assay/keys/keys.toml"
etcd:
  resources: {requests: {cpu: 10m}}
weights:
  env: &key [{name: ASSAY_API_KEY, valueFrom: {secretKeyRef: {name: admin, key: key}}}]
test:
  env: *key
