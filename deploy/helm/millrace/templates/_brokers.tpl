{{/*
A broker's command, variables and volumes. Each template takes the root context.

The internal listener is named after its protocol, like the listener of --listen. Brokers find each other by that name, so they keep
replicating during a rolling update that adds or removes the external listener.
*/}}

{{/* Renders YAML list items. */}}
{{- define "millrace.brokerCommand" -}}
{{- $internal := .Values.listeners.internal }}
{{- $external := .Values.listeners.external }}
{{- $address := printf "$(POD).%s-broker.$(NAMESPACE).svc:9092" .Release.Name }}
{{- if $external.enabled }}
- sh
- -c
- {{ include "millrace.advertiseScript" . | toJson }}
- sh
{{- end }}
- millrace-broker
- --id=$(ORDINAL)
{{- if $external.enabled }}
- --listeners={{ $internal.protocol }}://[::]:9092,EXTERNAL://[::]:9094
- --listener-security-protocol-map=EXTERNAL:{{ $external.protocol }}
- --inter-broker-listener-name={{ $internal.protocol }}
{{- include "millrace.tlsFlags" (list "external" "external" $external) }}
{{- else if eq $internal.protocol "PLAINTEXT" }}
- --listen=[::]:9092
- --advertise={{ $address }}
{{- else }}
- --listeners={{ $internal.protocol }}://[::]:9092
- --advertised-listeners={{ $internal.protocol }}://{{ $address }}
{{- end }}
{{- include "millrace.tlsFlags" (list "internal" (lower $internal.protocol) $internal) }}
{{- if or (hasPrefix "SASL" $internal.protocol) (and $external.enabled (hasPrefix "SASL" $external.protocol)) }}
- --sasl-enabled-mechanisms={{ join "," .Values.sasl.mechanisms }}
{{- end }}
{{- if .Values.acls.enabled }}
- --authorizer-class-name=standard
{{- $users := .Values.acls.superUsers }}
{{- if .Values.sasl.admin.passwordSecretName }}
{{- $users = prepend $users (printf "User:%s" .Values.sasl.admin.username) }}
{{- end }}
- {{ printf "--super-users=%s" (join ";" $users) | toJson }}
{{- end }}
{{- if and (eq .Values.security "secured") (not (regexMatch "allow.quorum.changes" (keys .Values.brokers.config | join " "))) }}
- --allow-quorum-changes=false
{{- end }}
{{- include "millrace.tieredFlags" . }}
- --tail-dir=/run/millrace
- --metrics=[::]:10092
- --data=/var/lib/millrace/broker
{{- end }}

{{- define "millrace.tieredFlags" -}}
{{- $tiered := .Values.tieredStorage }}
{{- range $key := list "store" "endpoint" "region" "deleteDelay" }}
{{- with get $tiered $key }}
- {{ printf "--tiered-%s=%s" (kebabcase $key) . | toJson }}
{{- end }}
{{- end }}
{{- if $tiered.keysSecretName }}
- --tiered-keys-file=/var/lib/millrace-tiered-keys/credentials
{{- end }}
{{- if $tiered.instanceCredentials }}
- --tiered-instance-credentials=true
{{- end }}
{{- end }}

{{/* Takes (list KEY NAME VALUES) of a listener: its key under `listeners`, its name in the broker, and its values. */}}
{{- define "millrace.tlsFlags" -}}
{{- $key := index . 0 }}
{{- $flag := printf "--listener-config=%s.ssl" (index . 1) }}
{{- $listener := index . 2 }}
{{- if $listener.tlsSecretName }}
- {{ $flag }}.keystore.location=/var/lib/millrace-{{ $key }}-tls/tls.crt
- {{ $flag }}.key.location=/var/lib/millrace-{{ $key }}-tls/tls.key
{{- if or (eq $key "internal") (ne $listener.clientAuth "none") }}
- {{ $flag }}.truststore.location=/var/lib/millrace-{{ $key }}-tls/ca.crt
- {{ $flag }}.client.auth={{ $listener.clientAuth }}
{{- end }}
{{- end }}
{{- end }}

{{/*
All pods of a StatefulSet have the same command, and Kubernetes can neither add nor choose by ordinal, so a shell computes the external
address. The script does not depend on the number of brokers, so scaling restarts none. The schema keeps shell syntax out of the hosts.
*/}}
{{- define "millrace.advertiseScript" -}}
{{- $external := .Values.listeners.external -}}
host={{ $external.host | replace "{id}" "${ORDINAL}" | default "${NODE_IP}" }}
{{- if eq $external.type "NodePort" }}
port=$(({{ $external.nodePortBase }} + ORDINAL))
{{- else }}
port={{ $external.port }}
{{- end }}
{{- range $id, $override := $external.overrides }}
{{- with $override.host }}
if [ "$ORDINAL" = {{ $id }} ]; then host={{ . | replace "{id}" $id }}; fi
{{- end }}
{{- with $override.port }}
if [ "$ORDINAL" = {{ $id }} ]; then port={{ . }}; fi
{{- end }}
{{- end }}
case $host in *:*) host="[$host]";; esac
internal={{ .Values.listeners.internal.protocol }}://$POD.{{ .Release.Name }}-broker.$NAMESPACE.svc:9092
exec "$@" "--advertised-listeners=$internal,EXTERNAL://$host:$port"
{{- end }}

{{- define "millrace.brokerEnv" -}}
{{ include "millrace.fieldEnv" (list "POD" "metadata.name") }}
{{ include "millrace.fieldEnv" (list "NAMESPACE" "metadata.namespace") }}
{{- if .Values.listeners.external.enabled }}
{{ include "millrace.fieldEnv" (list "NODE_IP" "status.hostIP") }}
{{- end }}
{{- if .Values.zones.asRacks }}
{{ include "millrace.fieldEnv" (list "MILLRACE_RACK" "metadata.labels['topology.kubernetes.io/zone']") }}
{{- end }}
{{- end }}

{{- define "millrace.brokerMounts" -}}
# The propagation shows the broker that the node has mounted this memory, which therefore outlives the container.
- {name: tail, mountPath: /run/millrace, mountPropagation: HostToContainer}
{{- range $key, $listener := .Values.listeners }}
{{- if and $listener.tlsSecretName (or (eq $key "internal") $listener.enabled) }}
{{ include "millrace.mount" (printf "%s-tls" $key) }}
{{- end }}
{{- end }}
{{- if and (eq .Values.security "secured") .Values.sasl.admin.passwordSecretName }}
{{ include "millrace.mount" "admin" }}
{{- end }}
{{- if .Values.tieredStorage.keysSecretName }}
{{ include "millrace.mount" "tiered-keys" }}
{{- end }}
{{- end }}

{{- define "millrace.brokerVolumes" -}}
# Survives a restart of the container. What it holds counts against the memory limit.
- name: tail
  emptyDir: {medium: Memory, sizeLimit: {{ include "millrace.tailSize" .Values.brokers }}}
{{- range $key, $listener := .Values.listeners }}
{{- if and $listener.tlsSecretName (or (eq $key "internal") $listener.enabled) }}
{{ include "millrace.secretVolume" (list (printf "%s-tls" $key) $listener.tlsSecretName) }}
{{- end }}
{{- end }}
{{- with and (eq .Values.security "secured") .Values.sasl.admin.passwordSecretName }}
{{ include "millrace.secretVolume" (list "admin" .) }}
{{- end }}
{{- with .Values.tieredStorage.keysSecretName }}
{{ include "millrace.secretVolume" (list "tiered-keys" .) }}
{{- end }}
{{- end }}
