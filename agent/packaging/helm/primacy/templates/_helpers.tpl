{{/* `helm upgrade --reuse-values` keeps the defaults of the earlier chart, so values added after 0.2.0 may be absent. */}}

{{/* The labels of the pods, and of the objects that the agent creates. */}}
{{- define "primacy.selector" -}}
app.kubernetes.io/name: primacy
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "primacy.labels" -}}
{{ include "primacy.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | quote }}
{{- end }}

{{- define "primacy.passwordSecret" -}}
{{ .Values.passwords.existingSecret | default (printf "%s-passwords" .Release.Name) | quote }}
{{- end }}

{{- define "primacy.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" .Release.Name) | quote }}
{{- end }}

{{/* The data of the Secret `secret`, which is generated once: a certificate for the `services`, and its CA. Also takes `root`. */}}
{{- define "primacy.certificate" -}}
{{- $namespace := .root.Release.Namespace }}
{{- $tls := .root.Values.tls }}
{{- $data := (lookup "v1" "Secret" $namespace .secret).data }}
{{- if not $data }}
{{- $names := append $tls.names "localhost" }}
{{- range .services }}
{{- $qualified := printf "%s.%s.svc" . $namespace }}
{{- $names = concat $names (list . (printf "%s.%s" . $namespace) $qualified (printf "%s.%s" $qualified $tls.clusterDomain)) }}
{{- end }}
{{- $ca := genCA (printf "%s CA" (first .services)) 3650 }}
{{- $own := genSignedCert (first .services) (list "127.0.0.1") $names 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) }}
{{- end }}
{{- toYaml $data }}
{{- end }}

{{/* The entries of the store. It is empty for a new cluster, and without access to Kubernetes. */}}
{{- define "primacy.store" -}}
{{ (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-primacy" .Release.Name)).data | default dict | toJson }}
{{- end }}

{{/* The names of the application's database and owner, or nothing. A cluster can have only one post_bootstrap script. */}}
{{- define "primacy.application" -}}
{{- $given := .Values.application | default dict }}
{{- $bootstrap := .Values.configuration.bootstrap | default dict }}
{{- if and (dig "enabled" true $given) (not (or $bootstrap.post_bootstrap $bootstrap.post_init ($bootstrap.dcs).standby_cluster)) }}
{{- $isReserved := has .Release.Name (list "postgres" "replicator" "rewinder" "public" "none" "template0" "template1") }}
{{- $database := $given.database | default (ternary "app" .Release.Name $isReserved) }}
{{- dict "database" $database "owner" ($given.owner | default $database) | toYaml }}
{{- end }}
{{- end }}

{{/* The value of primacy.backup, or nothing. */}}
{{- define "primacy.backup" -}}
{{- $section := dict }}
{{- range $key, $value := omit (.Values.backup | default dict) "existingSecret" }}
{{- if not (has (toString $value) (list "" "<nil>" "map[]")) }}
{{- $_ := set $section $key $value }}
{{- end }}
{{- end }}
{{- if $section }}{{ toYaml $section }}{{ end }}
{{- end }}

{{/* The agent's file. Pods have no stable address, so the members verify each other's CA but not the name. */}}
{{- define "primacy.configuration" -}}
{{- $defaults := `
restapi:
  listen: 0.0.0.0:8008
  certfile: /etc/primacy-tls/tls.crt
  keyfile: /etc/primacy-tls/tls.key
  cafile: /etc/primacy-tls/ca.crt
  mask_config: true
ctl:
  verify_name: false
kubernetes:
  use_endpoints: true
  ports: [{name: postgresql, port: 5432}]
postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/primacy/main/data
  parameters:
    ssl: "on"
    ssl_cert_file: /etc/primacy-tls/tls.crt
    ssl_key_file: /etc/primacy-tls/tls.key
  authentication:
    superuser: {username: postgres, sslmode: verify-ca, sslrootcert: /etc/primacy-tls/ca.crt}
    replication: {username: replicator}
    rewind: {username: rewinder}
primacy:
  forward_postgres_log: true
` | fromYaml }}
{{- with include "primacy.application" . | fromYaml }}
{{- $script := printf "psql -Xq -v ON_ERROR_STOP=1 -v database=%s -v owner=%s -f /etc/primacy/application.sql" .database .owner }}
{{- $_ := merge $defaults (dict "bootstrap" (dict "post_bootstrap" $script)) }}
{{- end }}
{{- with include "primacy.backup" . | fromYaml }}
{{- $_ := merge $defaults (dict "bootstrap" (dict "dcs" (dict "primacy" (dict "backup" .)))) }}
{{- end }}
{{- if (.Values.backup).existingSecret }}
{{- $_ := set $defaults.primacy "backup_secrets" (dict "dir" "/etc/primacy-backup") }}
{{- end }}
{{- if (.Values.pooler).enabled }}
{{- $_ := set $defaults.primacy "pooler_key_file" "/etc/primacy-pooler/key" }}
{{- end }}
{{- if (.Values.sites).enabled }}
{{- $_ := set $defaults.kubernetes "site_label" (include "primacy.siteLabel" .) }}
{{- $_ := merge $defaults (dict "bootstrap" (dict "dcs" (dict "synchronous_cross_site" "prefer_remote"))) }}
{{- end }}
{{- if (.Values.recovery).stanza }}
{{- $method := dict "command" "primacy backup bootstrap" "no_params" true "keep_existing_recovery_conf" true }}
{{- range $key, $value := .Values.recovery }}
{{- if $value }}{{ $_ := set $method $key (toString $value) }}{{ end }}
{{- end }}
{{- $_ := merge $defaults (dict "bootstrap" (dict "method" "recovery" "recovery" $method)) }}
{{- end }}
{{- $store := dict "namespace" .Release.Namespace "labels" (include "primacy.selector" . | fromYaml) }}
{{- mergeOverwrite $defaults (deepCopy .Values.configuration) (dict "scope" .Release.Name "kubernetes" $store) | toYaml }}
{{- end }}

{{/* The label of a node that names its site. With --reuse-values, the chart's default may be missing. */}}
{{- define "primacy.siteLabel" -}}
{{ .Values.sites.topologyKey | default "topology.kubernetes.io/zone" }}
{{- end }}

{{/* The `kubernetes` section of that file. */}}
{{- define "primacy.routing" -}}
{{ (include "primacy.configuration" . | fromYaml).kubernetes | toYaml }}
{{- end }}

{{/* The names beyond `replicas` serve the pods that are being removed, or that `kubectl scale` adds. */}}
{{- define "primacy.podNames" -}}
[{{ range until (int (add .Values.replicas 6)) }}{{ if . }}, {{ end }}{{ $.Release.Name }}-{{ . }}{{ end }}]
{{- end }}
