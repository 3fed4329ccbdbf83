{{- /* Renders nothing. It refuses the combinations of values for which values.schema.json could give no clear message. */}}
{{- include "millrace.resolveSecurity" . }}
{{- $problems := list }}
{{- $external := .Values.listeners.external }}
{{- $brokers := int .Values.brokers.replicas }}

{{- /* Kubernetes allows 52 characters in a StatefulSet's name, which here ends in -controller. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,40}$" .Release.Name) }}
{{- $problems = append $problems "the release name must start with a letter, and have no dots and at most 41 characters" }}
{{- end }}

{{- $hasSasl := false }}
{{- range $key, $listener := .Values.listeners }}
{{- if or (eq $key "internal") $listener.enabled }}
{{- $hasSasl = or $hasSasl (hasPrefix "SASL" $listener.protocol) }}
{{- $hasClientAuth := ne $listener.clientAuth "none" }}
{{- if hasSuffix "SSL" $listener.protocol }}
{{- if not $listener.tlsSecretName }}
{{- $problems = append $problems (printf "listeners.%s.tlsSecretName is required with the protocol %s" $key $listener.protocol) }}
{{- end }}
{{- if and $hasClientAuth (eq $listener.tlsSecretName $.Values.controllers.tlsSecretName) }}
{{- $problems = append $problems (printf "listeners.%s needs another CA than controllers.tlsSecretName, or its clients could control the cluster" $key) }}
{{- end }}
{{- else if or $listener.tlsSecretName $hasClientAuth }}
{{- $problems = append $problems (printf "listeners.%s has TLS settings, but its protocol %s does not use TLS: set SSL or SASL_SSL" $key $listener.protocol) }}
{{- end }}
{{- end }}
{{- end }}

{{- if and .Values.sasl.admin.passwordSecretName (not $hasSasl) }}
{{- $problems = append $problems "sasl.admin.passwordSecretName is set, but no listener has the protocol SASL_SSL or SASL_PLAINTEXT" }}
{{- end }}
{{- if and .Values.acls.enabled (not .Values.acls.superUsers) (not .Values.sasl.admin.passwordSecretName) }}
{{- $problems = append $problems "acls.enabled needs a super user to create ACLs: set sasl.admin.passwordSecretName or acls.superUsers" }}
{{- end }}
{{- if and (eq .Values.security "secured") (eq .Values.listeners.internal.protocol "PLAINTEXT") (not .Values.acls.enabled) }}
{{- $problems = append $problems "a PLAINTEXT internal listener without ACLs is open to every client: set security to `manual` to choose that" }}
{{- end }}
{{- if and (eq .Values.security "secured") (ne .Values.sasl.admin.username "admin") (eq .Values.sasl.admin.passwordSecretName (printf "%s-admin" .Release.Name)) }}
{{- $problems = append $problems "the Secret from `millrace setup` is that of the user admin: name your own in sasl.admin.passwordSecretName" }}
{{- end }}
{{- if and .Values.acls.superUsers (not .Values.acls.enabled) }}
{{- $problems = append $problems "acls.superUsers is set, but without acls.enabled every client may do everything" }}
{{- end }}

{{- /* Only if the cluster secret is visible. Another tool may still be creating the Secrets that the user has named. */}}
{{- if and (eq .Values.security "secured") (lookup "v1" "Secret" .Release.Namespace (.Values.clusterSecretName | default .Release.Name)) }}
{{- range $suffix, $name := dict "control-tls" .Values.controllers.tlsSecretName "metrics" .Values.metricsSecretName }}
{{- if and (eq $name (printf "%s-%s" $.Release.Name $suffix)) (not (lookup "v1" "Secret" $.Release.Namespace $name)) }}
{{- $problems = append $problems (printf "the Secret %s is missing: see `millrace setup --kubernetes`, or set security to `manual`" $name) }}
{{- end }}
{{- end }}
{{- end }}

{{- if $external.enabled }}
{{- $isNodePort := eq $external.type "NodePort" }}
{{- $idByAddress := dict }}
{{- range $index := until $brokers }}
{{- $id := toString (add1 $index) }}
{{- $host := dig $id "host" $external.host $external.overrides | replace "{id}" $id }}
{{- $port := dig $id "port" (ternary (add $external.nodePortBase $id) $external.port $isNodePort) $external.overrides }}
{{- if not (or $host $isNodePort) }}
{{- $problems = append $problems (printf "broker %s has no external host: set listeners.external.host, such as broker-{id}.example.com" $id) }}
{{- else }}
{{- $address := printf "%s:%d" ($host | default "NODE") (int $port) }}
{{- with get $idByAddress $address }}
{{- $problems = append $problems (printf "brokers %s and %s would both advertise %s: use {id} in listeners.external.host, or other overrides" . $id $address) }}
{{- end }}
{{- $_ := set $idByAddress $address $id }}
{{- end }}
{{- end }}
{{- end }}

{{- if gt (get .Values.clusterConfig "default.replication.factor" | int) $brokers }}
{{- $problems = append $problems "default.replication.factor in clusterConfig is larger than brokers.replicas" }}
{{- end }}
{{- if and .Values.zones.asRacks (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) }}
{{- $problems = append $problems "zones.asRacks needs Kubernetes 1.35 or newer: older versions do not label a pod with its zone" }}
{{- end }}
{{- if and .Values.networkPolicy.enabled .Values.serviceMonitor.enabled (not .Values.networkPolicy.monitoring) }}
{{- $problems = append $problems "the NetworkPolicy would block Prometheus: name its pods or namespace in networkPolicy.monitoring" }}
{{- end }}

{{- $tiered := .Values.tieredStorage }}
{{- $account := $tiered.serviceAccount }}
{{- $needStore := list "endpoint" "region" "keysSecretName" "instanceCredentials" }}
{{- if regexMatch "^(s3://|gs://|az://[A-Za-z0-9._-]+/)[A-Za-z0-9._-]+(/.*)?$" $tiered.store }}
{{- $needStore = ternary list (list "region") (hasPrefix "s3://" $tiered.store) }}
{{- if and $tiered.keysSecretName $tiered.instanceCredentials }}
{{- $problems = append $problems "tieredStorage has both keysSecretName and instanceCredentials: choose one" }}
{{- else if not (or $tiered.keysSecretName $tiered.instanceCredentials) }}
{{- $problems = append $problems "a bucket needs tieredStorage.keysSecretName or tieredStorage.instanceCredentials" }}
{{- end }}
{{- else if hasPrefix "/" $tiered.store }}
{{- $isMounted := false }}
{{- range .Values.brokers.extraVolumeMounts }}
{{- $isMounted = or $isMounted (and (not .readOnly) (hasPrefix (printf "%s/" (clean (toString .mountPath))) (printf "%s/" (clean $tiered.store)))) }}
{{- end }}
{{- if not $isMounted }}
{{- $problems = append $problems "tieredStorage.store is a directory, so it must be on a shared, writable volume in brokers.extraVolumeMounts" }}
{{- end }}
{{- else if $tiered.store }}
{{- $needStore = list }}
{{- $problems = append $problems "tieredStorage.store must be s3://BUCKET, gs://BUCKET or az://ACCOUNT/CONTAINER, each with an optional /PREFIX, or an absolute path" }}
{{- else if $tiered.deleteDelay }}
{{- $problems = append $problems "tieredStorage.deleteDelay is set, but tieredStorage.store is empty" }}
{{- end }}
{{- range $key := $needStore }}
{{- if get $tiered $key }}
{{- $problems = append $problems (printf "tieredStorage.%s is set, but tieredStorage.store is not s3://BUCKET[/PREFIX]" $key) }}
{{- end }}
{{- end }}
{{- /* Checked here because the schema's error would print the URL, which may hold a password. */}}
{{- if not (regexMatch "^(https?://[^/@?#\\s][^@?#\\s]*)?$" $tiered.endpoint) }}
{{- $problems = append $problems "tieredStorage.endpoint must be http://HOST[:PORT] or https://HOST[:PORT]" }}
{{- end }}
{{- if and (or $account.create $account.name) (not $tiered.instanceCredentials) }}
{{- $problems = append $problems "tieredStorage.serviceAccount is set, but brokers use it only with tieredStorage.instanceCredentials" }}
{{- end }}
{{- if and $account.annotations (not $account.create) }}
{{- $problems = append $problems "tieredStorage.serviceAccount.annotations needs create: true, because the chart does not change an existing account" }}
{{- end }}

{{- /* The chart's flags and variables would override these settings without a warning. */}}
{{- $common := list "id" "listen" "advertise" "metrics" "data" "secret_file" "tls_cert" "tls_key" "tls_ca" }}
{{- if .Values.metricsSecretName }}
{{- $common = concat $common (list "metrics_tls" "metrics_token_file") }}
{{- end }}
{{- $ofBrokers := list "controllers" "tail_dir" "listeners" "advertised_listeners" "listener_security_protocol_map"
  "inter_broker_listener_name" "security_inter_broker_protocol" "ssl_keystore_location" "ssl_key_location" "ssl_truststore_location"
  "ssl_client_auth" "sasl_enabled_mechanisms" "authorizer_class_name" "super_users" }}
{{- if .Values.zones.asRacks }}
{{- $ofBrokers = append $ofBrokers "rack" }}
{{- end }}
{{- if $tiered.store }}
{{- $ofBrokers = concat $ofBrokers (list "tiered_store" "tiered_endpoint" "tiered_region" "tiered_keys_file"
  "tiered_instance_credentials" "tiered_delete_delay") }}
{{- end }}
{{- range $component, $reserved := dict "brokers" $ofBrokers "controllers" (list "peers" "join") }}
{{- range $key, $_ := (get $.Values $component).config }}
{{- if has (regexReplaceAll "[.-]" $key "_") (concat $common $reserved) }}
{{- $problems = append $problems (printf "%s.config cannot have %s: the chart sets it from its own values" $component $key) }}
{{- end }}
{{- end }}
{{- end }}

{{- with $problems }}
{{- fail (printf "invalid values:\n- %s" (join "\n- " .)) }}
{{- end }}
