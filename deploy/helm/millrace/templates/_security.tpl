{{/* Fills in the security values that are empty, and renders nothing. Every template calls this first, with the root context. */}}
{{- define "millrace.resolveSecurity" -}}
{{- $values := .Values }}
{{- if not $values.security }}
{{- $installed := include "millrace.installedSecurity" . }}
{{- $hasData := or (include "millrace.claimOf" (list . "controller")) (include "millrace.claimOf" (list . "broker")) }}
{{- /* Even an empty list has a kind, unless Helm renders without a cluster. Argo CD does so, and always as an install. */}}
{{- $isBlind := empty (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}
{{- if and (or .Release.IsUpgrade $hasData $isBlind) (not $installed) }}
{{- fail "the cluster's pods are not visible, as with `helm template`, Argo CD or after an uninstall: set security to `secured` for a new cluster, or else to `secured` or `manual` as at its install. Charts up to 0.4.0 installed `manual`" }}
{{- end }}
{{- $_ := set $values "security" ($installed | default "secured") }}
{{- end }}
{{- $isSecured := eq $values.security "secured" }}
{{- $name := .Release.Name }}
{{- $internal := $values.listeners.internal }}
{{- $external := $values.listeners.external }}
{{- $admin := $values.sasl.admin }}
{{- $_ := set $internal "protocol" ($internal.protocol | default (ternary "SASL_SSL" "PLAINTEXT" $isSecured)) }}
{{- if $isSecured }}
{{- $_ := set $values.controllers "tlsSecretName" ($values.controllers.tlsSecretName | default (printf "%s-control-tls" $name)) }}
{{- $_ := set $values "metricsSecretName" ($values.metricsSecretName | default (printf "%s-metrics" $name)) }}
{{- if hasSuffix "SSL" $internal.protocol }}
{{- $_ := set $internal "tlsSecretName" ($internal.tlsSecretName | default (printf "%s-tls" $name)) }}
{{- end }}
{{- if or (hasPrefix "SASL" $internal.protocol) (and $external.enabled (hasPrefix "SASL" $external.protocol)) }}
{{- $_ := set $admin "passwordSecretName" ($admin.passwordSecretName | default (printf "%s-admin" $name)) }}
{{- end }}
{{- end }}
{{- range list $values.acls $values.networkPolicy }}
{{- if kindIs "string" .enabled }}
{{- $_ := set . "enabled" $isSecured }}
{{- end }}
{{- end }}
{{- end }}

{{/* Empty if no controller is installed. The pods outlive a StatefulSet that is deleted to grow its volumes. */}}
{{- define "millrace.installedSecurity" -}}
{{- $name := printf "%s-controller" .Release.Name }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- with ($set.spec).template | default (lookup "v1" "Pod" .Release.Namespace (printf "%s-1" $name)) }}
{{- dig "metadata" "annotations" "millrace/security" "manual" . }}
{{- end }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). The volume claim of its first pod, or empty. Claims outlive an uninstall. */}}
{{- define "millrace.claimOf" -}}
{{- $release := (first .).Release }}
{{- lookup "v1" "PersistentVolumeClaim" $release.Namespace (printf "data-%s-%s-1" $release.Name (last .)) | dig "metadata" "name" "" }}
{{- end }}

{{/* The flags that protect a server's metrics, as YAML list items. */}}
{{- define "millrace.metricsFlags" -}}
{{- if .Values.metricsSecretName }}
- --metrics-token-file=/var/lib/millrace-metrics/token
{{- if .Values.controllers.tlsSecretName }}
- --metrics-tls=true
{{- end }}
{{- end }}
{{- end }}
