# Needs Kubernetes 1.31 or newer, and the Secrets of `millrace setup --kubernetes`: see docs/deploy/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - networkpolicy.yml
  - controllers.yml
  - defaults.yml
  - brokers.yml
# These keep a plaintext cluster of the same name as it is. Kubernetes refuses to change the selectors of its StatefulSets, and the
# policies do not select its pods.
patches:
  - target: {kind: StatefulSet}
    patch: |
      - {op: add, path: /spec/selector/matchLabels/security, value: secured}
      - {op: add, path: /spec/template/metadata/labels/security, value: secured}
  - target: {kind: NetworkPolicy}
    patch: |
      - {op: add, path: /spec/podSelector/matchLabels/security, value: secured}
images:
  # Set newName and newTag to the image that you pushed.
  - name: millrace
    newName: millrace
    newTag: local
