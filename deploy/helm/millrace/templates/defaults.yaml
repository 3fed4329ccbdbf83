{{- include "millrace.resolveSecurity" . -}}
{{- $labels := include "millrace.labels" (list . "defaults") }}
{{- $admin := .Values.sasl.admin }}
{{- $factor := get .Values.clusterConfig "default.replication.factor" | default (min 3 .Values.brokers.replicas) | int }}
{{- $configs := dict "default.replication.factor" $factor "min.insync.replicas" (min 2 (div (add1 $factor) 2)) }}
{{- $defaults := keys $configs | sortAlpha }}
{{- /* The factor that suited one or two brokers does not suit more. */}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-broker" .Release.Name) | dig "spec" "replicas" 0 | int }}
{{- if and $installed (lt $installed $factor) }}
{{- $defaults = without $defaults "default.replication.factor" }}
{{- end }}
{{- range $key, $value := .Values.clusterConfig }}
{{- $defaults = without $defaults $key }}
{{- $_ := set $configs $key $value }}
{{- end }}
{{- $commands := dict "defaults" (list "bash" "-c" (.Files.Get "files/configs.sh")) }}
{{- range $key, $value := $configs }}
{{- /* Helm reads numbers as floats. Only toJson prints large ones without an exponent. */}}
{{- $text := ternary $value (toJson $value) (kindIs "string" $value) }}
{{- $_ := set $commands "defaults" (append $commands.defaults (printf "%s=%s" $key $text)) }}
{{- end }}
{{- if $admin.passwordSecretName }}
{{- $_ := set $commands "admin" (list "millrace-controller" "user" "create" $admin.username "--password-file=/var/lib/millrace-admin/password") }}
{{- end -}}
# Sets the cluster-wide configs. It is retried until the controllers have formed the cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-defaults
  labels: {{ $labels }}
  annotations:
    {{- if .Values.job.helmHook }}
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    {{- else }}
    # Otherwise Argo CD would create it again whenever it is gone.
    argocd.argoproj.io/hook: PostSync
    {{- end }}
spec:
  backoffLimit: 20
  # A Job's image cannot be changed, so it must be gone before an upgrade. A later `apply` runs it again.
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
        {{- range $name, $command := $commands }}
        - name: {{ $name }}
          {{- include "millrace.containerSettings" $ | nindent 10 }}
          command:
            {{- toYaml $command | nindent 12 }}
          env:
            {{- include "millrace.controlEnv" $ | nindent 12 }}
            {{- if eq $name "defaults" }}
            - {name: DEFAULTS, value: {{ join " " $defaults | quote }}}
            - {name: BROKERS, value: {{ quote $.Values.brokers.replicas }}}
            {{- end }}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            {{- include "millrace.controlMounts" $ | nindent 12 }}
            {{- if eq $name "admin" }}{{ include "millrace.mount" "admin" | nindent 12 }}{{ end }}
        {{- end }}
      volumes:
        {{- include "millrace.controlVolumes" . | nindent 8 }}
        {{- with $admin.passwordSecretName }}{{ include "millrace.secretVolume" (list "admin" .) | nindent 8 }}{{ end }}
