# Generated from deploy/helm/millrace. To update it, run: MILLRACE_WRITE_DOCS=1 scripts/test test_chart
---
# Sets the cluster-wide configs. It is retried until the controllers have formed the cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: millrace-defaults
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: defaults}
  annotations:
    # Otherwise Argo CD would create it again whenever it is gone.
    argocd.argoproj.io/hook: PostSync
spec:
  backoffLimit: 20
  # A Job's image cannot be changed, so it must be gone before an upgrade. A later `apply` runs it again.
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
        - name: admin
          image: "millrace:local"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command:
            - millrace-controller
            - user
            - create
            - admin
            - --password-file=/var/lib/millrace-admin/password
          env:
            - name: MILLRACE_SECRET_FILE
              value: /var/lib/millrace-secret/secret
            - name: MILLRACE_CONTROLLERS
              value: millrace-controller-1.millrace-controller:12092,millrace-controller-2.millrace-controller:12092,millrace-controller-3.millrace-controller:12092
            - {name: MILLRACE_TLS_CERT, value: /var/lib/millrace-control-tls/tls.crt}
            - {name: MILLRACE_TLS_KEY, value: /var/lib/millrace-control-tls/tls.key}
            - {name: MILLRACE_TLS_CA, value: /var/lib/millrace-control-tls/ca.crt}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: secret, mountPath: /var/lib/millrace-secret, readOnly: true}
            - {name: control-tls, mountPath: /var/lib/millrace-control-tls, readOnly: true}
            - {name: admin, mountPath: /var/lib/millrace-admin, readOnly: true}
        - name: defaults
          image: "millrace:local"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command:
            - bash
            - -c
            - |
              # shellcheck shell=bash
              # Sets the configs in its arguments, from $0 on. Those in DEFAULTS keep a value that is already set.
              set -euo pipefail
              stored=$(millrace-controller configs)
              defaults=${DEFAULTS?}
              changes=()
              for config in "$0" "$@"; do
                name=${config%%=*}
                value=$(echo "$stored" | awk -v name="$name" '$1 == name && $3 == "true" {print $2}')
                if [[ -n $value && " $defaults " == *" $name "* ]] && ((value <= BROKERS)); then
                  echo "keeping $name=$value"
                  continue
                fi
                changes+=("$config")
                # min.insync.replicas comes later, and must fit a new replication factor.
                if [[ $name == default.replication.factor && -n $value && $config != "$name=$value" ]]; then
                  defaults=""
                fi
              done
              ((${#changes[@]} == 0)) || exec millrace-controller configs set "${changes[@]}"
            - default.replication.factor=3
            - min.insync.replicas=2
          env:
            - name: MILLRACE_SECRET_FILE
              value: /var/lib/millrace-secret/secret
            - name: MILLRACE_CONTROLLERS
              value: millrace-controller-1.millrace-controller:12092,millrace-controller-2.millrace-controller:12092,millrace-controller-3.millrace-controller:12092
            - {name: MILLRACE_TLS_CERT, value: /var/lib/millrace-control-tls/tls.crt}
            - {name: MILLRACE_TLS_KEY, value: /var/lib/millrace-control-tls/tls.key}
            - {name: MILLRACE_TLS_CA, value: /var/lib/millrace-control-tls/ca.crt}
            - {name: DEFAULTS, value: "default.replication.factor min.insync.replicas"}
            - {name: BROKERS, value: "3"}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: secret, mountPath: /var/lib/millrace-secret, readOnly: true}
            - {name: control-tls, mountPath: /var/lib/millrace-control-tls, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: "millrace", defaultMode: 288} # 0440
        - name: control-tls
          secret: {secretName: "millrace-control-tls", defaultMode: 288} # 0440
        - name: admin
          secret: {secretName: "millrace-admin", defaultMode: 288} # 0440
