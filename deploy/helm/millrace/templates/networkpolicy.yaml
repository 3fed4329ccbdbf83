{{- include "millrace.resolveSecurity" . -}}
{{- $policy := .Values.networkPolicy }}
{{- if $policy.enabled }}
{{- $own := list }}
{{- range list "broker" "controller" "defaults" }}
{{- $own = append $own (dict "podSelector" (dict "matchLabels" (include "millrace.labels" (list $ .) | fromYaml))) }}
{{- end }}
{{- $brokers := dict "9092" (concat $own $policy.clients) "10092" $policy.monitoring }}
{{- if .Values.listeners.external.enabled }}
{{- $_ := set $brokers "9094" $policy.externalClients }}
{{- end }}
{{- $controllers := dict "12092" (concat $own $policy.operators) "11092" $policy.monitoring }}
{{- $components := dict "broker" $brokers "controller" $controllers }}
{{- if (.Values.registry).enabled }}
{{- $registries := dict "podSelector" (dict "matchLabels" (include "millrace.labels" (list $ "registry") | fromYaml)) }}
{{- $_ := set $brokers "9092" (append (get $brokers "9092") $registries) }}
{{- $_ := set $components "registry" (dict "8081" (concat $own $policy.clients $policy.monitoring)) }}
{{- end }}
{{- range $component, $peersByPort := $components }}
{{- $labels := include "millrace.labels" (list $ $component) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
  labels: {{ $labels }}
spec:
  podSelector:
    matchLabels: {{ $labels }}
  policyTypes: [Ingress]
  ingress:
    {{- range $port, $peers := $peersByPort }}
    {{- /* A rule without peers would admit everyone. */}}
    {{- if $peers }}
    - ports:
        - {protocol: TCP, port: {{ $port }}}
      from:
        {{- toYaml $peers | nindent 8 }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
