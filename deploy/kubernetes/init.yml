# Generated from deploy/helm/millrace. To update it, run: MILLRACE_WRITE_DOCS=1 scripts/test test_chart
---
# Forms the cluster, and leaves an existing one as it is. It is no hook, because `helm install --wait` runs those only when all pods are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: millrace-init
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: defaults}
spec:
  backoffLimit: 20
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: defaults}
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      # Service links would add MILLRACE_* variables that are not settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65534
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65534
        runAsNonRoot: true
        runAsUser: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: init
          image: "millrace:local"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command: [millrace-controller, quorum, init]
          env:
            - name: MILLRACE_SECRET_FILE
              value: /var/lib/millrace-secret/secret
            - name: MILLRACE_CONTROLLERS
              value: millrace-controller-1.millrace-controller:12092,millrace-controller-2.millrace-controller:12092,millrace-controller-3.millrace-controller:12092
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: secret, mountPath: /var/lib/millrace-secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: "millrace", defaultMode: 288} # 0440
