# For `kubectl apply -k`: see docs/guides/operations/docker-and-kubernetes.md.
# The secrets come from create-secrets.sh, so that applying this folder needs no keys.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - liferaft.yaml
  - admin.yaml
  # - workers.yaml
  # - application.yaml
images:
  # For the nodes and the admin's pod.
  - { name: liferaft, newName: registry.example.com/liferaft, newTag: "0.3.0.dev0" }
  # For workers.yaml and application.yaml.
  - { name: application, newName: registry.example.com/shop, newTag: "1" }
