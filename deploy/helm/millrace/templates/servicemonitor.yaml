{{- include "millrace.resolveSecurity" . -}}
{{- $monitor := .Values.serviceMonitor }}
{{- if $monitor.enabled }}
{{- range $component := list "broker" "controller" }}
{{- $labels := include "millrace.labels" (list $ $component) }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
  labels:
    {{- mergeOverwrite (fromYaml $labels) $monitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{ $labels }}
  endpoints:
    - port: metrics
      interval: {{ $monitor.interval }}
      {{- with $.Values.metricsSecretName }}
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      {{- with $.Values.controllers.tlsSecretName }}
      scheme: https
      tlsConfig:
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
        # All pods have the controllers' certificate.
        serverName: {{ $.Release.Name }}-controller-1.{{ $.Release.Name }}-controller
      {{- end }}
      {{- end }}
      # Takes partition offsets from a controller, so that one target has all that kafka_exporter's dashboards need.
      params:
        offsets: [controller]
      # The alerts and the dashboard use these labels.
      relabelings:
        - {action: replace, targetLabel: job, replacement: millrace-{{ $component }}}
        - {action: replace, targetLabel: cluster, replacement: {{ $monitor.clusterLabel | default $.Release.Name | quote }}}
      {{- if eq $component "controller" }}
      # Labels kafka_exporter's series with the cluster, so that a dashboard's selected instance stays valid after a failover.
      metricRelabelings:
        - action: replace
          sourceLabels: [__name__, cluster]
          regex: "kafka_(?:brokers|broker_info|topic_.+|consumergroup_.+);(.+)"
          targetLabel: instance
      {{- end }}
{{- end }}
{{- end }}
{{- if and $monitor.enabled (.Values.registry).enabled }}
{{- $labels := include "millrace.labels" (list $ "registry") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}-registry
  labels:
    {{- mergeOverwrite (fromYaml $labels) $monitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{ $labels }}
  endpoints:
    - port: api
      interval: {{ $monitor.interval }}
      {{- with .Values.metricsSecretName }}
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      {{- end }}
      {{- with .Values.registry.tlsSecretName | default .Values.listeners.internal.tlsSecretName }}
      scheme: https
      tlsConfig:
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
        serverName: {{ $.Release.Name }}-registry
      {{- end }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: millrace-registry}
        - {action: replace, targetLabel: cluster, replacement: {{ $monitor.clusterLabel | default .Release.Name | quote }}}
{{- end }}
