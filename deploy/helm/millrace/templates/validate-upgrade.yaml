{{- /* Renders nothing. It refuses changes that would harm the installed cluster, which `helm template` cannot see. */}}
{{- include "millrace.resolveSecurity" . }}
{{- $problems := list }}
{{- $namespace := .Release.Namespace }}
{{- /* With --reuse-values, the values that the installed chart did not have are missing. */}}
{{- $upgrade := .Values.upgrade | default dict }}
{{- $installed := dict }}

{{- range $component := list "controller" "broker" }}
{{- $values := get $.Values (printf "%ss" $component) }}
{{- $name := printf "%s-%s" $.Release.Name $component }}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $_ := set $installed $component (dig "spec" "replicas" 0 $set) }}

{{- /* Kubernetes updates from the highest ordinal down, and ignores the pods below. */}}
{{- $down := list }}
{{- $ignored := list }}
{{- range until (int $values.replicas) }}
{{- $podName := printf "%s-%d" $name (add1 .) }}
{{- $pod := lookup "v1" "Pod" $namespace $podName }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if and $isReady (not $pod.metadata.deletionTimestamp) }}
{{- $ignored = $down }}
{{- else }}
{{- $down = append $down $podName }}
{{- end }}
{{- end }}
{{- if and $ignored (not $upgrade.allowUnready) }}
{{- $problems = append $problems (printf "not ready: %s. Wait, or set upgrade.allowUnready=true if this upgrade is the repair" (join ", " $ignored)) }}
{{- end }}

{{- range dig "spec" "volumeClaimTemplates" list $set }}
{{- $size := .spec.resources.requests.storage }}
{{- if ne (include "millrace.quantity" $size) (include "millrace.quantity" $values.storage.size) }}
{{- $problems = append $problems (printf "%ss.storage.size must stay %s while the StatefulSet exists: see \"Grow the volumes\" in docs/deploy/kubernetes.md" $component $size) }}
{{- end }}
{{- $class := .spec.storageClassName | default "" }}
{{- if ne $class $values.storage.className }}
{{- $problems = append $problems (printf "%ss.storage.className must stay %q: a volume cannot change its class" $component $class) }}
{{- end }}
{{- end }}
{{- end }}

{{- $security := include "millrace.installedSecurity" . }}
{{- if and $security (ne $security .Values.security) }}
{{- $problems = append $problems (printf "security must stay %s: the pods could not reach each other during the change" $security) }}
{{- end }}

{{- /* The claims still show the quorum after `kubectl scale` or `helm uninstall`. */}}
{{- $voters := $installed.controller }}
{{- range $id := untilStep 1 6 1 }}
{{- if lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-controller-%d" $.Release.Name $id) }}
{{- $voters = max $voters $id }}
{{- end }}
{{- end }}
{{- $voters = $upgrade.voters | default $voters | int }}
{{- if and $voters (ne $voters (int .Values.controllers.replicas)) }}
{{- $problems = append $problems (printf "controllers.replicas must stay %d, because it does not change the quorum. If `millrace quorum` shows another number of voters, set upgrade.voters to it" $voters) }}
{{- end }}

{{- $brokers := int .Values.brokers.replicas }}
{{- $drained := $upgrade.drainedBrokers | default list | toStrings }}
{{- range $index := until (int (max $brokers $installed.broker)) }}
{{- $id := toString (add1 $index) }}
{{- if and (ge $index $brokers) (not (has $id $drained)) }}
{{- $problems = append $problems (printf "brokers.replicas would stop broker %s: run `millrace brokers drain %s`, and add it to upgrade.drainedBrokers" $id $id) }}
{{- else if and (lt $index $brokers) (has $id $drained) }}
{{- $problems = append $problems (printf "brokers.replicas includes broker %s: remove it from upgrade.drainedBrokers" $id) }}
{{- end }}
{{- end }}

{{- with $problems }}
{{- fail (printf "unsafe change of the installed cluster:\n- %s" (join "\n- " .)) }}
{{- end }}
