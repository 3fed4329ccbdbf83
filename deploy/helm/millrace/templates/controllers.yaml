{{- include "millrace.resolveSecurity" . -}}
{{- $peers := list }}
{{- range until (int .Values.controllers.replicas) }}
{{- $peers = append $peers (printf "%d=%s" (add1 .) (include "millrace.controllerAddress" (list $ (add1 .)))) }}
{{- end }}
{{- $command := list "millrace-controller" "serve" "--id=$(ORDINAL)" "--listen=[::]:12092" (printf "--peers=%s" (join "," $peers))
  "--metrics=[::]:11092" "--data=/var/lib/millrace/controller" }}
{{- $ports := list (dict "name" "control" "port" 12092) (dict "name" "metrics" "port" 11092) }}
{{- include "millrace.servers" (dict
  "root" . "component" "controller" "values" .Values.controllers "servicePorts" $ports "ports" $ports "graceSeconds" 30
  "command" $command) }}
