{{- $name := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- $exists := (include "primacy.store" . | fromJson).initialize }}
{{- $application := include "primacy.application" . | fromYaml }}
{{- $password := "" }}
{{- $authority := "" }}
{{- $hasPooler := (.Values.pooler).enabled }}
{{- $poolerAuthority := "" }}
{{- if not .Values.passwords.existingSecret }}
{{- $kept := (lookup "v1" "Secret" $namespace (printf "%s-passwords" $name)).data }}
{{- if and (not $kept) $exists }}
{{- fail (printf "the cluster %s exists, but the Secret %s-passwords does not, and new passwords would lock its members out. Restore the Secret, or set passwords.existingSecret; `env` in a running pod shows the passwords" $name $name) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-passwords
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- range list "superuser" "replication" "rewind" "restapi" }}
  {{ . }}: {{ get ($kept | default dict) . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
  {{- /* A cluster that was created without the application's owner does not get one later. */}}
  {{- $password = get ($kept | default dict) "application" | b64dec | default (and $application (not $exists) (randAlphaNum 32)) }}
  {{- with $password }}
  application: {{ b64enc . | quote }}
  {{- end }}
  {{- with get ($kept | default dict) "pooler" | default (and $hasPooler (randAlphaNum 32 | b64enc)) }}
  pooler: {{ quote . }}
  {{- end }}
{{- else if $application }}
{{- $own := (lookup "v1" "Secret" $namespace .Values.passwords.existingSecret).data }}
{{- $application = and (or (not $own) (hasKey $own "application")) $application }}
{{- end }}
{{- if not .Values.tls.existingSecret }}
{{- $services := list $name (printf "%s-replicas" $name) (printf "*.%s-pods" $name) }}
{{- $data := include "primacy.certificate" (dict "root" . "secret" (printf "%s-tls" $name) "services" $services) | fromYaml }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-tls
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data: {{- toYaml $data | nindent 2 }}
{{- $authority = get $data "ca.crt" | b64dec }}
{{- end }}
{{- /* The key of the members' CA is not kept, so it cannot sign a certificate for a pooler that is added later. */}}
{{- if and $hasPooler (not (include "primacy.poolerExistingTlsSecret" .)) }}
{{- $services := list (printf "%s-pooler" $name) }}
{{- $data := include "primacy.certificate" (dict "root" . "secret" (printf "%s-pooler-tls" $name) "services" $services) | fromYaml }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-pooler-tls
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data: {{- toYaml $data | nindent 2 }}
{{- $poolerAuthority = get $data "ca.crt" | b64dec }}
{{- end }}
{{- if and $application (or $password .Values.passwords.existingSecret) }}
{{- $host := printf "%s.%s.svc" $name $namespace }}
{{- $escaped := $password | default "" | urlquery | replace "+" "%20" }}
{{- $login := $escaped | empty | ternary $application.owner (printf "%s:%s" $application.owner $escaped) }}
{{- $options := "sslmode=require&connect_timeout=2&tcp_user_timeout=3000&keepalives_idle=1&keepalives_interval=1&keepalives_count=2" }}
{{- $entries := dict "host" $host "port" "5432" "dbname" $application.database "user" $application.owner "password" $password "ca.crt" $authority }}
{{- $_ := set $entries "uri" (printf "postgresql://%s@%s:5432/%s?target_session_attrs=read-write&channel_binding=require&%s" $login $host $application.database $options) }}
{{- $_ := set $entries "replicas-uri" (printf "postgresql://%s@%s-replicas.%s.svc:5432/%s?channel_binding=require&%s" $login $name $namespace $application.database $options) }}
{{- $jdbc := printf "jdbc:postgresql://%s:5432/%s?targetServerType=primary&sslmode=require&channelBinding=require&connectTimeout=2&tcpKeepAlive=true&user=%s" $host $application.database $application.owner }}
{{- $_ := set $entries "jdbc-uri" ($escaped | empty | ternary $jdbc (printf "%s&password=%s" $jdbc $escaped)) }}
{{- if $hasPooler }}
{{- /* A login can wait during a switchover, so these strings limit only the time for a TCP connection. */}}
{{- $poolerHost := printf "%s-pooler.%s.svc" $name $namespace }}
{{- $_ := set $entries "pooler-host" $poolerHost }}
{{- $_ := set $entries "pooler-ca.crt" $poolerAuthority }}
{{- $_ := set $entries "pooler-uri" (printf "postgresql://%s@%s:5432/%s?%s" $login $poolerHost $application.database (replace "&connect_timeout=2" "" $options)) }}
{{- $poolerJdbc := printf "jdbc:postgresql://%s:5432/%s?sslmode=require&connectTimeout=2&tcpKeepAlive=true&user=%s" $poolerHost $application.database $application.owner }}
{{- $_ := set $entries "pooler-jdbc-uri" ($escaped | empty | ternary $poolerJdbc (printf "%s&password=%s" $poolerJdbc $escaped)) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-connection
  labels: {{- include "primacy.labels" . | nindent 4 }}
data:
  {{- range $key, $value := $entries }}
  {{- with $value }}
  {{ $key }}: {{ b64enc . | quote }}
  {{- end }}
  {{- end }}
{{- end }}
