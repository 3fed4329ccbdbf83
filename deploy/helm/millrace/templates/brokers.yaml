{{- include "millrace.resolveSecurity" . -}}
{{- $labels := include "millrace.labels" (list . "broker") -}}
# Clients inside Kubernetes bootstrap from this Service.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{ include "millrace.labels" (list . "bootstrap") }}
spec:
  # No broker is ready while the controllers are down, but they keep serving.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: kafka, port: 9092}
{{- $account := deepCopy .Values.tieredStorage.serviceAccount }}
{{- if $account.create }}
{{- $_ := set $account "name" ($account.name | default (printf "%s-broker" .Release.Name)) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $account.name }}
  labels: {{ $labels }}
  {{- with $account.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- $servicePorts := list (dict "name" "kafka" "port" 9092) (dict "name" "metrics" "port" 10092) }}
{{- $ports := $servicePorts }}
{{- if .Values.listeners.external.enabled }}
{{- $ports = append $ports (dict "name" "external" "port" 9094) }}
{{- end }}
{{- include "millrace.servers" (dict
  "root" . "component" "broker" "values" .Values.brokers "servicePorts" $servicePorts "ports" $ports "graceSeconds" 120
  "command" (include "millrace.brokerCommand" . | fromYamlArray)
  "serviceAccount" $account
  "env" (include "millrace.brokerEnv" .)
  "mounts" (include "millrace.brokerMounts" .)
  "volumes" (include "millrace.brokerVolumes" .)) }}
