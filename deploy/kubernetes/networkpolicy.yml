# Generated from deploy/helm/millrace. To update it, run: MILLRACE_WRITE_DOCS=1 scripts/test test_chart
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: millrace-broker
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {protocol: TCP, port: 9092}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/component: broker
              app.kubernetes.io/name: millrace
        - podSelector:
            matchLabels:
              app.kubernetes.io/component: controller
              app.kubernetes.io/name: millrace
        - podSelector:
            matchLabels:
              app.kubernetes.io/component: defaults
              app.kubernetes.io/name: millrace
        - podSelector: {}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: millrace-controller
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: controller}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: controller}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {protocol: TCP, port: 12092}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/component: broker
              app.kubernetes.io/name: millrace
        - podSelector:
            matchLabels:
              app.kubernetes.io/component: controller
              app.kubernetes.io/name: millrace
        - podSelector:
            matchLabels:
              app.kubernetes.io/component: defaults
              app.kubernetes.io/name: millrace
