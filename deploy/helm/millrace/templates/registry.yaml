{{- include "millrace.resolveSecurity" . -}}
{{- /* `helm upgrade --reuse-values` from an earlier chart has no such values. */}}
{{- with $registry := and (.Values.registry).enabled .Values.registry }}
{{- $name := printf "%s-registry" $.Release.Name }}
{{- $labels := include "millrace.labels" (list $ "registry") }}
{{- $internal := $.Values.listeners.internal }}
{{- $secrets := dict }}
{{- $flags := list }}
{{- if $registry.clientSecretName }}
{{- $_ := set $secrets "client" $registry.clientSecretName }}
{{- $flags = append $flags "--command-config=/var/lib/millrace-client/client.properties" }}
{{- else if and (eq $.Values.security "secured") (eq $internal.protocol "SASL_SSL") }}
{{- if ne $.Values.sasl.admin.passwordSecretName (printf "%s-admin" $.Release.Name) }}
{{- fail "an administrator's Secret of your own has no client properties: name a Secret with the key client.properties in registry.clientSecretName" }}
{{- end }}
{{- $_ := set $secrets "admin" $.Values.sasl.admin.passwordSecretName }}
{{- $flags = append $flags "--command-config=/var/lib/millrace-admin/admin.properties" }}
{{- else if ne $internal.protocol "PLAINTEXT" }}
{{- fail "registry.clientSecretName must name a Secret with the client.properties for the internal listener" }}
{{- end }}
{{- with $internal.tlsSecretName }}
{{- $_ := set $secrets "internal-tls" . }}
{{- end }}
{{- with $registry.tlsSecretName | default $internal.tlsSecretName }}
{{- $_ := set $secrets "tls" . }}
{{- $flags = concat $flags (list "--cert=/var/lib/millrace-tls/tls.crt" "--key=/var/lib/millrace-tls/tls.key") }}
{{- end }}
{{- with $.Values.metricsSecretName }}
{{- $_ := set $secrets "metrics" . }}
{{- $flags = append $flags "--metrics-token-file=/var/lib/millrace-metrics/token" }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: api, port: 8081}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: {{ $registry.replicas | default 2 }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "millrace.podSettings" $ | nindent 6 }}
      {{- with include "millrace.optionalFields" (list $registry "nodeSelector" "tolerations") }}
      {{- trim . | nindent 6 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $labels }}
      containers:
        - name: registry
          {{- include "millrace.containerSettings" $ | nindent 10 }}
          command:
            {{- concat (list "millrace" "registry" "serve" "--listen=[::]:8081" (printf "--bootstrap=%s:9092" $.Release.Name)) $flags | toYaml | nindent 12 }}
          env: {{ $registry.extraEnv | default list | toJson }}
          ports:
            - {name: api, containerPort: 8081}
          resources: {{ $registry.resources | default dict | toJson }}
          livenessProbe:
            httpGet: {path: /healthz, port: api}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: api}
            periodSeconds: 5
            timeoutSeconds: 5
          {{- with $secrets }}
          volumeMounts:
            {{- range $volume, $_ := . }}
            {{- include "millrace.mount" $volume | nindent 12 }}
            {{- end }}
      volumes:
        {{- range $volume, $secret := . }}
        {{- include "millrace.secretVolume" (list $volume $secret) | nindent 8 }}
        {{- end }}
          {{- end }}
{{- end }}
