{{- include "millrace.resolveSecurity" . -}}
{{- if and .Release.IsInstall .Values.formCluster }}
{{- if and (include "millrace.claimOf" (list . "broker")) (not (include "millrace.claimOf" (list . "controller"))) }}
{{- fail "the brokers have volumes and the controllers have none: set formCluster=false and run `millrace restore`, or delete the brokers' claims to start anew" }}
{{- end }}
{{- $admin := .Values.sasl.admin }}
{{- $createsAdmin := and (.Values.registry).enabled $admin.passwordSecretName }}
{{- /* The network policies admit pods with these labels. */}}
{{- $labels := include "millrace.labels" (list . "defaults") -}}
# Forms the cluster, and leaves an existing one as it is. It is no hook, because `helm install --wait` runs those only when all pods are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-init
  labels: {{ $labels }}
spec:
  # It has no time to live, because Argo CD would create it again whenever it is gone.
  backoffLimit: 20
  template:
    metadata:
      labels: {{ $labels }}
      {{- with .Values.job.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: OnFailure
      {{- include "millrace.podSettings" . | nindent 6 }}
      {{- with include "millrace.optionalFields" (list .Values.controllers "nodeSelector" "tolerations") }}
      {{- trim . | nindent 6 }}
      {{- end }}
      # The controllers refuse if a broker has data, which they know only of brokers that run.
      initContainers:
        - name: brokers
          {{- include "millrace.containerSettings" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              for host in "$@"; do
                until timeout 5 bash -c ': </dev/tcp/$0/9092' "$host" 2>/dev/null; do
                  echo "waiting for $host to start"
                  sleep 2
                done
              done
              sleep 2
            - wait
            {{- range until (int .Values.brokers.replicas) }}
            - {{ printf "%s-broker-%d.%s-broker" $.Release.Name (add1 .) $.Release.Name }}
            {{- end }}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
      containers:
        - name: init
          {{- include "millrace.containerSettings" . | nindent 10 }}
          command: [millrace, quorum, init]
          env:
            {{- include "millrace.controlEnv" . | nindent 12 }}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            {{- include "millrace.controlMounts" . | nindent 12 }}
        {{- if $createsAdmin }}
        # The registry is ready only once it can log in.
        - name: admin
          {{- include "millrace.containerSettings" . | nindent 10 }}
          command: [millrace-controller, user, create, {{ quote $admin.username }}, --password-file=/var/lib/millrace-admin/password]
          env:
            {{- include "millrace.controlEnv" . | nindent 12 }}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            {{- include "millrace.controlMounts" . | nindent 12 }}
            {{- include "millrace.mount" "admin" | nindent 12 }}
        {{- end }}
      volumes:
        {{- include "millrace.controlVolumes" . | nindent 8 }}
        {{- if $createsAdmin }}{{ include "millrace.secretVolume" (list "admin" $admin.passwordSecretName) | nindent 8 }}{{ end }}
{{- end }}
