# Needs Kubernetes 1.31 or newer, and a Secret named millrace: see docs/deploy/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - controllers.yml
  - defaults.yml
  - brokers.yml
images:
  # Set newName and newTag to the image that you pushed.
  - name: millrace
    newName: millrace
    newTag: local
