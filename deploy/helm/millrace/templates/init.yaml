{{- include "millrace.resolveSecurity" . -}}
{{- if and .Release.IsInstall .Values.formCluster }}
{{- /* The network policies admit pods with these labels. */}}
{{- $labels := include "millrace.labels" (list . "defaults") -}}
# Forms the cluster, and leaves an existing one as it is. It is no hook, because `helm install --wait` runs those only when all pods are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-init
  labels: {{ $labels }}
spec:
  backoffLimit: 20
  ttlSecondsAfterFinished: 600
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
      volumes:
        {{- include "millrace.controlVolumes" . | nindent 8 }}
{{- end }}
