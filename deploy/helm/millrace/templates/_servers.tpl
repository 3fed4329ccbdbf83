{{/*
The resources of one kind of server. Takes a dict with
  root, component, values    the root context, "broker" or "controller", and that component's values;
  servicePorts, ports        lists of {name, port}, of the headless Service and of the container;
  graceSeconds               the time for a controlled shutdown;
  command                    a list;
  serviceAccount             optional: {name, annotations};
  env, mounts, volumes       YAML list items to add, which may be empty.
*/}}
{{- define "millrace.servers" -}}
{{- $root := .root }}
{{- $values := .values }}
{{- $name := printf "%s-%s" $root.Release.Name .component }}
{{- $labels := include "millrace.labels" (list $root .component) }}
{{- $annotations := deepCopy $values.podAnnotations }}
{{- /* A pod gets the role in its account's annotations only when it is created. */}}
{{- with (.serviceAccount).annotations }}
{{- $_ := set $annotations "checksum/service-account" (toJson . | sha256sum) }}
{{- end }}
{{- if eq $root.Values.security "secured" }}
{{- $_ := set $annotations "millrace/security" "secured" }}
{{- end }}
{{- if $values.config }}
{{- $_ := set $annotations "checksum/config" (toJson $values.config | sha256sum) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
data:
  {{- /* JSON's strings, whole numbers, booleans and lists are also TOML. toToml would write whole numbers as floats. */}}
  {{ .component }}.toml: |
    {{- range $key, $value := $values.config }}
    {{ quote $key }} = {{ toJson $value }}
    {{- end }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  clusterIP: None
  # The pods must reach each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    {{- range .servicePorts }}
    - {name: {{ .name }}, port: {{ .port }}}
    {{- end }}
{{- if $values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: {{ $values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{ $labels }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- set (fromYaml $labels) "app.kubernetes.io/version" $root.Chart.AppVersion | toYaml | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $values.replicas }}
  # A pod's ordinal is its id, and ids start at 1.
  ordinals: {start: 1}
  # No controller is ready without a majority, so a cold start needs all pods at once.
  podManagementPolicy: Parallel
  # Time for clients to reconnect. The readiness probe is what waits for catch-up.
  minReadySeconds: 10
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels:
        {{- merge (fromYaml $labels) $values.podLabels | toYaml | nindent 8 }}
      {{- with $annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ .graceSeconds }}
      {{- with (.serviceAccount).name }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- include "millrace.podSettings" $root | nindent 6 }}
      {{- with include "millrace.optionalFields" (list $values "nodeSelector" "tolerations" "affinity" "priorityClassName") }}
      {{- trim . | nindent 6 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          {{- if eq (include "millrace.nodeSpread" (list $root $name)) "required" }}
          whenUnsatisfiable: DoNotSchedule
          # Failed, cordoned and control-plane nodes must not count as empty ones.
          nodeTaintsPolicy: Honor
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{ $labels }}
        {{- if $root.Values.zones.spread }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ $labels }}
        {{- end }}
      containers:
        - name: {{ .component }}
          {{- include "millrace.containerSettings" $root | nindent 10 }}
          command:
            {{- toYaml .command | nindent 12 }}
            {{- with include "millrace.metricsFlags" $root }}{{ trim . | nindent 12 }}{{ end }}
            {{- if $values.config }}
            - --config=/var/lib/millrace-config/{{ .component }}.toml
            {{- end }}
          env:
            {{- include "millrace.controlEnv" $root | nindent 12 }}
            {{- include "millrace.fieldEnv" (list "ORDINAL" "metadata.labels['apps.kubernetes.io/pod-index']") | nindent 12 }}
            {{- with .env }}{{ trim . | nindent 12 }}{{ end }}
            {{- with $values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            {{- range .ports }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz/in-sync, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            {{- include "millrace.controlMounts" $root | nindent 12 }}
            - {name: data, mountPath: /var/lib/millrace}
            {{- if $values.config }}{{ include "millrace.mount" "config" | nindent 12 }}{{ end }}
            {{- if $root.Values.metricsSecretName }}{{ include "millrace.mount" "metrics" | nindent 12 }}{{ end }}
            {{- with .mounts }}{{ trim . | nindent 12 }}{{ end }}
            {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- include "millrace.controlVolumes" $root | nindent 8 }}
        {{- if $values.config }}
        - name: config
          configMap: {name: {{ $name }}}
        {{- end }}
        {{- with $root.Values.metricsSecretName }}{{ include "millrace.secretVolume" (list "metrics" .) | nindent 8 }}{{ end }}
        {{- with .volumes }}{{ trim . | nindent 8 }}{{ end }}
        {{- with $values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $values.storage.size }}}
{{- end }}

{{/* Takes (list ROOT STATEFULSET). Installed pods keep their rule, because their volumes may tie them to one node. */}}
{{- define "millrace.nodeSpread" -}}
{{- $root := first . }}
{{- $set := lookup "apps/v1" "StatefulSet" $root.Release.Namespace (last .) }}
{{- $pod := ($set.spec).template | default (lookup "v1" "Pod" $root.Release.Namespace (printf "%s-1" (last .))) }}
{{- $spread := "required" }}
{{- range ($pod.spec).topologySpreadConstraints }}
{{- if and (eq .topologyKey "kubernetes.io/hostname") (eq .whenUnsatisfiable "ScheduleAnyway") }}
{{- $spread = "preferred" }}
{{- end }}
{{- end }}
{{- $root.Values.nodeSpread | default $spread }}
{{- end }}

{{/* Takes (list VARIABLE FIELD). */}}
{{- define "millrace.fieldEnv" -}}
- name: {{ first . }}
  valueFrom:
    fieldRef:
      fieldPath: {{ last . }}
{{- end }}
