{{/*
What the brokers, the controllers and the job have in common. Unless a comment says otherwise, a template takes the root context.
*/}}

{{/* Takes (list ROOT COMPONENT). A StatefulSet's selector cannot be changed, so neither can these labels. */}}
{{- define "millrace.labels" -}}
{app.kubernetes.io/name: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }}}
{{- end }}

{{/* Takes (list ROOT ID). */}}
{{- define "millrace.controllerAddress" -}}
{{- $name := printf "%s-controller" (first .).Release.Name -}}
{{ $name }}-{{ last . }}.{{ $name }}:12092
{{- end }}

{{- define "millrace.podSettings" -}}
automountServiceAccountToken: false
# Service links would add MILLRACE_* variables that are not settings.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "millrace.containerSettings" -}}
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Takes (list VALUES KEY...), and renders those keys that are not empty. */}}
{{- define "millrace.optionalFields" -}}
{{- $values := first . }}
{{- range $key := rest . }}
{{- with get $values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* The variables, mounts and volumes with which a process reaches the controllers. */}}
{{- define "millrace.controlEnv" -}}
{{- $addresses := list }}
{{- range until (int .Values.controllers.replicas) }}
{{- $addresses = append $addresses (include "millrace.controllerAddress" (list $ (add1 .))) }}
{{- end -}}
- name: MILLRACE_SECRET_FILE
  value: /var/lib/millrace-secret/secret
- name: MILLRACE_CONTROLLERS
  value: {{ join "," $addresses }}
{{- if .Values.controllers.tlsSecretName }}
- {name: MILLRACE_TLS_CERT, value: /var/lib/millrace-control-tls/tls.crt}
- {name: MILLRACE_TLS_KEY, value: /var/lib/millrace-control-tls/tls.key}
- {name: MILLRACE_TLS_CA, value: /var/lib/millrace-control-tls/ca.crt}
{{- end }}
{{- end }}

{{- define "millrace.controlMounts" -}}
{{ include "millrace.mount" "secret" }}
{{- if .Values.controllers.tlsSecretName }}
{{ include "millrace.mount" "control-tls" }}
{{- end }}
{{- end }}

{{- define "millrace.controlVolumes" -}}
{{ include "millrace.secretVolume" (list "secret" (.Values.clusterSecretName | default .Release.Name)) }}
{{- with .Values.controllers.tlsSecretName }}
{{ include "millrace.secretVolume" (list "control-tls" .) }}
{{- end }}
{{- end }}

{{/* Takes a volume's name. It uses no subPath, with which the kubelet would not deliver renewed certificates. */}}
{{- define "millrace.mount" -}}
- {name: {{ . }}, mountPath: /var/lib/millrace-{{ . }}, readOnly: true}
{{- end }}

{{/* Takes (list VOLUME SECRET). */}}
{{- define "millrace.secretVolume" -}}
- name: {{ first . }}
  secret: {secretName: {{ last . | quote }}, defaultMode: 288} # 0440
{{- end }}
