{{- /* The hooks that replace the pods in an upgrade or a rollback. files/rollout.sh says why. */}}
{{- include "millrace.resolveSecurity" . }}
{{- if and .Values.job.helmHook (dig "rolloutJob" true (.Values.upgrade | default dict)) }}
{{- $name := printf "%s-rollout" .Release.Name }}
{{- $labels := include "millrace.labels" (list . "rollout") }}
{{- /* Tools that use `helm template` always have revision 1. */}}
{{- $upgradeId := list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 16 }}
{{- $sets := list }}
{{- $withoutEviction := list }}
{{- $pods := list }}
{{- range $component := list "controller" "broker" }}
{{- $values := get $.Values (printf "%ss" $component) }}
{{- $set := printf "%s-%s" $.Release.Name $component }}
{{- $sets = append $sets $set }}
{{- if and $values.podDisruptionBudget.enabled (not $values.podDisruptionBudget.maxUnavailable) }}
{{- $withoutEviction = append $withoutEviction $set }}
{{- end }}
{{- range until (int $values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $set (add1 .)) }}
{{- end }}
{{- end }}
{{- /* These outlive the hook, so that the job continues after Helm has timed out. */}}
{{- $annotations := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-2" }}
{{- $metadata := dict "name" $name "labels" (fromYaml $labels) "annotations" $annotations | toJson }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get, patch], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [""], resources: [pods], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- range $action, $phase := dict "hold" "pre" "roll" "post" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-{{ $action }}
  labels: {{ $labels }}
  annotations:
    helm.sh/hook: {{ $phase }}-upgrade,{{ $phase }}-rollback
    # Before the job that sets the configs, which may need the new version.
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- if eq $action "hold" }}
  # It must not start long after its upgrade has failed, as when a missing image appears.
  activeDeadlineSeconds: 290
  {{- end }}
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: {{ $labels }}
      {{- with $.Values.job.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      {{- set (include "millrace.podSettings" $ | fromYaml) "automountServiceAccountToken" true | toYaml | nindent 6 }}
      {{- include "millrace.optionalFields" (list $.Values.controllers "nodeSelector" "tolerations") | indent 6 }}
      containers:
        - name: {{ $action }}
          {{- include "millrace.containerSettings" $ | nindent 10 }}
          command:
            {{- concat (list "bash" "-c" ($.Files.Get "files/rollout.sh") "rollout" $action $upgradeId) $sets | toYaml | nindent 12 }}
          env:
            {{- include "millrace.fieldEnv" (list "NAMESPACE" "metadata.namespace") | nindent 12 }}
            - {name: SETS_WITHOUT_EVICTION, value: {{ join " " $withoutEviction | quote }}}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 64Mi}
{{- end }}
{{- end }}
