{{/* Takes a Kubernetes quantity, such as 1500m or 2Gi, and renders it as a whole number, rounded up. */}}
{{- define "millrace.quantity" -}}
{{- $units := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) }}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit | default 1) | ceil | int64 }}
{{- end }}

{{/*
Takes the brokers' values. A tail that does not fit its volume leaves the broker without shared memory. Unused space costs nothing, so an
upper bound of the number of shards will do.
*/}}
{{- define "millrace.tailSize" -}}
{{- $limits := .resources.limits | default dict }}
{{- $byMemory := div (include "millrace.quantity" ($limits.memory | default 0)) (mul 192 1024 1024) }}
{{- $shards := .config.shards | default $limits.cpu | default $byMemory }}
{{- range .extraEnv }}
{{- if and (eq .name "MILLRACE_SHARDS") .value }}
{{- $shards = .value }}
{{- end }}
{{- end }}
{{- $needed := printf "%dMi" (mul 40 (include "millrace.quantity" $shards)) }}
{{- ternary $needed .tailSize (gt (include "millrace.quantity" $needed | int64) (include "millrace.quantity" .tailSize | int64)) }}
{{- end }}
