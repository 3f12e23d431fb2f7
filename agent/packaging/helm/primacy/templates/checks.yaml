{{- /* Rejects values that contradict each other or the installed release. This file has no objects. */}}
{{- $name := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- $bootstrap := .Values.configuration.bootstrap | default dict }}
{{- $application := include "primacy.application" . | fromYaml }}
{{- $backup := include "primacy.backup" . | fromYaml }}
{{- $backupSecret := (.Values.backup).existingSecret }}
{{- $recovery := .Values.recovery | default dict }}
{{- $store := include "primacy.store" . | fromJson }}

{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" $name) }}
{{- fail "the release's name must begin with a letter, and have at most 52 lowercase letters, digits and hyphens" }}
{{- end }}

{{- range list "app.kubernetes.io/name" "app.kubernetes.io/instance" ((include "primacy.routing" . | fromYaml).role_label | default "role") }}
{{- if hasKey ($.Values.podLabels | default dict) . }}
{{- fail (printf "the Services select by the label %s; remove it from podLabels" .) }}
{{- end }}
{{- end }}

{{- range $label, $_ := include "primacy.poolerSelector" . | fromYaml }}
{{- if hasKey (($.Values.pooler).podLabels | default dict) $label }}
{{- fail (printf "the pooler's Service selects by the label %s; remove it from pooler.podLabels" $label) }}
{{- end }}
{{- end }}

{{- if and (not $application) (or (.Values.application).database (.Values.application).owner) }}
{{- fail "application.database and application.owner have no effect with application.enabled=false, configuration.bootstrap.post_bootstrap or a standby cluster; remove them" }}
{{- end }}
{{- with $application }}
{{- $reserved := list "public" "none" }}
{{- range (include "primacy.configuration" $ | fromYaml).postgresql.authentication }}{{ $reserved = append $reserved .username }}{{ end }}
{{- if or (has .owner $reserved) (hasPrefix "pg_" .owner) }}
{{- fail (printf "the role %s is reserved for PostgreSQL or the agents; change application.owner" .owner) }}
{{- end }}
{{- end }}

{{- $backupKeys := list }}
{{- if and (or $backup $recovery.stanza) (not $backup.repository) }}
{{- fail "set backup.repository, which the other values of backup and recovery need" }}
{{- end }}
{{- with $backup }}
{{- if (($bootstrap.dcs).primacy).backup }}
{{- fail "backup and configuration.bootstrap.dcs.primacy.backup are both set; remove the latter" }}
{{- end }}
{{- $parameters := merge (dict) ((($bootstrap.dcs).postgresql).parameters | default dict) (($.Values.configuration.postgresql).parameters | default dict) }}
{{- if or $parameters.archive_command $parameters.archive_library }}
{{- fail "backup.repository needs the agent's own archive_command; remove archive_command and archive_library from configuration" }}
{{- end }}
{{- if hasPrefix "s3://" .repository }}
{{- $_ := required "set backup.s3_endpoint, such as s3.eu-central-1.amazonaws.com" .s3_endpoint }}
{{- if eq (get (.options | default dict) "repo1-s3-key-type" | default "shared") "shared" }}{{ $backupKeys = list "s3_key" "s3_secret" }}{{ end }}
{{- else }}
{{- $isMounted := false }}
{{- range $.Values.volumeMounts }}{{ $isMounted = or $isMounted (hasPrefix (printf "%s/" (clean .mountPath)) (printf "%s/" $backup.repository)) }}{{ end }}
{{- if not $isMounted }}
{{- fail "backup.repository must be s3://BUCKET/PATH, or a path on a ReadWriteMany volume in volumeMounts" }}
{{- end }}
{{- end }}
{{- if .encrypted }}{{ $backupKeys = append $backupKeys "encryption_key" }}{{ end }}
{{- if hasPrefix "/etc/primacy-backup/" (.s3_ca_file | default "") }}{{ $backupKeys = append $backupKeys (base .s3_ca_file) }}{{ end }}
{{- if and $backupKeys (not $backupSecret) }}
{{- fail (printf "set backup.existingSecret to a Secret with the keys %s" (join ", " $backupKeys)) }}
{{- end }}
{{- end }}

{{- if $recovery.stanza }}
{{- if eq $recovery.stanza ($backup.stanza | default $name) }}
{{- fail (printf "the new cluster must not write to the stanza that it restores; set backup.stanza to a new name, such as %s-2" $recovery.stanza) }}
{{- else if $bootstrap.method }}
{{- fail "recovery.stanza and configuration.bootstrap.method are both set; remove one" }}
{{- else if and $application (not (.Values.application).database) (not (hasPrefix (printf "%s-" $name) (printf "%s-" $recovery.stanza))) }}
{{- fail "the backups seem to be of a release with another name; set application.database to the database in them, or application.enabled=false" }}
{{- end }}
{{- else if or $recovery.to $recovery.timeline }}
{{- fail "set recovery.stanza, which recovery.to and recovery.timeline need" }}
{{- end }}

{{- /* A parent chart may create the Secrets itself. Without access to Kubernetes, even a list is empty. */}}
{{- $passwordKeys := list "superuser" "replication" "rewind" "restapi" }}
{{- if or (.Values.application).database (.Values.application).owner }}{{ $passwordKeys = append $passwordKeys "application" }}{{ end }}
{{- $sections := dict "passwords" .Values.passwords "tls" .Values.tls "backup" .Values.backup }}
{{- if (.Values.pooler).enabled }}
{{- $passwordKeys = append $passwordKeys "pooler" }}
{{- $_ := set $sections "pooler.tls" .Values.pooler.tls }}
{{- end }}
{{- range $value, $keys := dict "passwords" $passwordKeys "tls" (list "ca.crt" "tls.crt" "tls.key") "backup" $backupKeys "pooler.tls" (list "tls.crt" "tls.key") }}
{{- with $secret := and $.Chart.IsRoot (get $sections $value | default dict).existingSecret }}
{{- $found := lookup "v1" "Secret" $namespace $secret }}
{{- if and (not $found) (lookup "v1" "ServiceAccount" $namespace "") }}
{{- fail (printf "%s.existingSecret: there is no Secret %s in the namespace %s; create it first, or correct the name" $value $secret $namespace) }}
{{- end }}
{{- range and $found $keys }}
{{- if not (get ($found.data | default dict) .) }}
{{- fail (printf "%s.existingSecret: the Secret %s lacks the key %s" $value $secret .) }}
{{- end }}
{{- end }}
{{- if and (eq $value "backup") $backup ($found.data).encryption_key (not (hasKey $backup "encrypted")) }}
{{- fail (printf "the Secret %s has an encryption_key; set backup.encrypted to true, or to false for backups without encryption" $secret) }}
{{- end }}
{{- end }}
{{- end }}

{{- with and $application $store.initialize (lookup "v1" "Secret" $namespace (printf "%s-connection" $name)).data }}
{{- if or (ne (b64dec .dbname) $application.database) (ne (b64dec .user) $application.owner) }}
{{- fail (printf "application.database and application.owner apply only to a new cluster; keep %s and %s. If you have created or renamed them yourself, first delete the Secret %s-connection" (b64dec .dbname) (b64dec .user) $name) }}
{{- end }}
{{- end }}

{{- with and .Release.IsUpgrade (lookup "apps/v1" "StatefulSet" $namespace $name) }}
{{- $stored := (($store.config | default "{}" | fromJson).primacy).backup | default dict }}
{{- range .spec.template.spec.volumes }}
{{- if and (eq .name "primacy-backup") (or $stored.encrypted $stored.s3_endpoint) $store.initialize (not $backupSecret) }}
{{- fail "the cluster archives its WAL, which would accumulate without the credentials; keep backup.existingSecret, or first run `primacy edit-config --force --set primacy.backup=null` in a pod" }}
{{- end }}
{{- end }}

{{- $installed := (get .spec.template.metadata.annotations "primacy/configuration" | fromYaml).bootstrap }}
{{- if and $recovery.stanza $store.initialize (not (deepEqual ($installed).recovery (include "primacy.configuration" $ | fromYaml).bootstrap.recovery)) }}
{{- fail "recovery applies only to a new cluster, and this one has data; undo the change, or clear recovery. To recover again, delete the release with its data, or use another namespace, and choose a new backup.stanza" }}
{{- end }}

{{- /* A broken pod may be the result of such a change, which must then be possible to undo. */}}
{{- $user := (include "primacy.podSettings" $ | fromYaml).securityContext.runAsUser | default 0 | int64 }}
{{- $present := .spec.template.spec.securityContext.runAsUser | default 0 | int64 }}
{{- if and (ne $user $present) .status.readyReplicas (eq (int .status.readyReplicas) (int .spec.replicas)) (not $.Values.stopAgents) (index .spec.template.spec.containers 0).readinessProbe }}
{{- fail "the data belongs to the present user ID; keep podSecurityContext.runAsUser and openshift as they are" }}
{{- end }}

{{- $hash := dig "annotations" "primacy/template-hash" "" .metadata }}
{{- $isRolling := not (has $.Values.updateStrategy (list "OnDelete" "StandbysFirst")) }}

{{- /* A rolling update first stops the pod with the highest number, whatever the state of the others. */}}
{{- $isUnfinished := and (eq .spec.updateStrategy.type "OnDelete") (lt (int .status.updatedReplicas) (int .spec.replicas)) }}
{{- if and $isRolling (not $.Values.stopAgents) (or $isUnfinished (ne $hash (include "primacy.memberHash" $))) }}
{{- $count := int (min .spec.replicas $.Values.replicas) }}
{{- $down := list }}
{{- range until $count }}
{{- $pod := lookup "v1" "Pod" $namespace (printf "%s-%d" $name .) }}
{{- $isReady := false }}
{{- range ($pod.status).conditions }}{{ $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}{{ end }}
{{- if or (not $isReady) ($pod.metadata).deletionTimestamp }}{{ $down = append $down (printf "%s-%d" $name .) }}{{ end }}
{{- end }}
{{- $first := printf "%s-%d" $name (sub $count 1) }}
{{- if and $down (not (has $first $down)) }}
{{- fail (printf "this update would stop %s while %s is not ready; wait for that, or set updateStrategy=StandbysFirst" $first (join " and " $down)) }}
{{- end }}
{{- end }}
{{- end }}
