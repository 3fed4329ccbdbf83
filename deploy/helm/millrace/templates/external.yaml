{{- include "millrace.resolveSecurity" . -}}
{{- $external := .Values.listeners.external }}
{{- if $external.enabled }}
{{- /* Id 0 is the bootstrap Service. */}}
{{- range $id := until (int (add1 .Values.brokers.replicas)) }}
{{- $name := printf "%s-external" $.Release.Name }}
{{- $selector := include "millrace.labels" (list $ "broker") | fromYaml }}
{{- $annotations := $external.bootstrapAnnotations }}
{{- if $id }}
{{- $pod := printf "%s-broker-%d" $.Release.Name $id }}
{{- $name = printf "%s-external" $pod }}
{{- $_ := set $selector "statefulset.kubernetes.io/pod-name" $pod }}
{{- $annotations = mergeOverwrite (dict) $external.annotations (dig (toString $id) "annotations" (dict) $external.overrides) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "millrace.labels" (list $ "external") }}
  {{- with $annotations }}
  annotations:
    {{- range $key, $value := . }}
    {{ quote $key }}: {{ ternary (replace "{id}" (toString $id) $value) $value (ne $id 0) | toJson }}
    {{- end }}
  {{- end }}
spec:
  type: {{ $external.type }}
  externalTrafficPolicy: {{ $external.externalTrafficPolicy }}
  {{- if eq $external.type "LoadBalancer" }}
  {{- with include "millrace.optionalFields" (list $external "loadBalancerClass" "loadBalancerSourceRanges") }}
  {{- trim . | nindent 2 }}
  {{- end }}
  {{- end }}
  # A broker serves while its replicas are catching up, and while the controllers are down.
  publishNotReadyAddresses: true
  selector:
    {{- toYaml $selector | nindent 4 }}
  ports:
    - name: external
      port: {{ $external.port }}
      targetPort: external
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.nodePortBase $id }}
      {{- end }}
{{- end }}
{{- end }}
