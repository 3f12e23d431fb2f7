{{/* The parts that the pods of the members, the update Job and the pooler have in common. */}}

{{- define "primacy.podSettings" -}}
{{- $context := deepCopy (.Values.podSecurityContext | default dict) }}
{{- if .Values.openshift }}
{{- /* OpenShift assigns the IDs. */}}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- if eq (get $context . | toString) "999" }}{{ $_ := unset $context . }}{{ end }}
{{- end }}
{{- end -}}
enableServiceLinks: false
priorityClassName: {{ .Values.priorityClassName | quote }}
securityContext: {{- toYaml $context | nindent 2 }}
imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
{{- end }}

{{/* Takes `root`, and optionally a `tag` that replaces image.tag. */}}
{{- define "primacy.image" -}}
{{- $image := .root.Values.image }}
{{- $repository := required "set image.repository to an image that you have built from agent/packaging/Containerfile" $image.repository }}
{{- $tag := .tag | default $image.tag | default .root.Chart.AppVersion -}}
image: {{ printf "%s:%s" $repository (kindIs "float64" $tag | ternary (int64 $tag) $tag | toString) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
{{- end }}

{{- define "primacy.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "primacy.container" -}}
{{ include "primacy.image" (dict "root" .) }}
env:
  - {name: PRIMACY_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: PRIMACY_KUBERNETES_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
  - {name: PRIMACY_POSTGRESQL_CONNECT_ADDRESS, value: "$(PRIMACY_KUBERNETES_POD_IP):5432"}
  - {name: PRIMACY_RESTAPI_CONNECT_ADDRESS, value: "$(PRIMACY_KUBERNETES_POD_IP):8008"}
  - {name: PRIMACY_RESTAPI_USERNAME, value: primacy}
  {{- range list "superuser" "replication" "rewind" "restapi" }}
  - name: PRIMACY_{{ upper . }}_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ include "primacy.passwordSecret" $ }}, key: {{ . }}}}
  {{- end }}
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{ include "primacy.containerSecurity" . }}
{{- end }}

{{- define "primacy.volumeMounts" -}}
- {name: settings, mountPath: /etc/primacy}
- {name: tls, mountPath: /etc/primacy-tls}
{{- with .Values.volumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "primacy.volumes" -}}
- name: settings
  downwardAPI:
    items:
      - {path: primacy.yml, fieldRef: {fieldPath: "metadata.annotations['primacy/configuration']"}}
      - {path: application.sql, fieldRef: {fieldPath: "metadata.annotations['primacy/application.sql']"}}
- name: tls
  secret:
    secretName: {{ include "primacy.tlsSecret" . }}
    # Mode 0440. PostgreSQL refuses a key that others can read.
    defaultMode: 288
{{- with .Values.volumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The template of the members' pods. */}}
{{- define "primacy.member" -}}
metadata:
  labels:
    {{- include "primacy.selector" . | nindent 4 }}
    {{- with .Values.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    # In a shared ConfigMap, a mistake would also reach the pods that an update has not replaced yet.
    primacy/configuration: | {{- include "primacy.configuration" . | nindent 6 }}
    primacy/application.sql: {{ .Files.Get "files/application.sql" | quote }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  serviceAccountName: {{ .Release.Name | quote }}
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
  {{- include "primacy.podSettings" . | nindent 2 }}
  {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" (include "primacy.selector" . | fromYaml)) }}
  {{- if (.Values.sites).enabled }}
  topologySpreadConstraints:
    - topologyKey: {{ include "primacy.siteLabel" . | quote }}
      maxSkew: 1
      whenUnsatisfiable: DoNotSchedule
      labelSelector: {{ toJson $term.labelSelector }}
  {{- end }}
  affinity:
    {{- with .Values.nodeAffinity }}
    nodeAffinity: {{ toJson . }}
    {{- end }}
    podAntiAffinity:
      {{- if .Values.antiAffinity.required }}
      requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
      {{- end }}
  containers:
    - name: primacy
      {{- include "primacy.container" . | nindent 6 }}
      # Commands such as pg_dump write here.
      workingDir: /tmp
      {{- if .Values.stopAgents }}
      command: [sh, -c, "trap exit TERM; while sleep 1; do :; done"]
      {{- else }}
      # The agent must be PID 1; see docs/concepts/fencing.md.
      command: [primacy, agent, /etc/primacy/primacy.yml]
      readinessProbe:
        httpGet: {path: "/readiness?known_lag={{ (.Values.readiness).maxLag | default "1GB" }}", port: rest, scheme: HTTPS}
        periodSeconds: 2
        timeoutSeconds: 2
        # The standbys do not stream during a failover, but should keep serving reads.
        failureThreshold: 10
      # It restarts an agent that hangs. Fencing does not depend on it, and it does not depend on the API server.
      livenessProbe:
        httpGet: {path: /liveness, port: rest, scheme: HTTPS}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 12
      {{- end }}
      ports:
        - {name: postgresql, containerPort: 5432}
        - {name: rest, containerPort: 8008}
      resources: {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/primacy}
        - {name: sockets, mountPath: /var/run/postgresql}
        - {name: temporary, mountPath: /tmp}
        - {name: shared-memory, mountPath: /dev/shm}
        - {name: primacy-application, mountPath: /etc/primacy-application}
        {{- if (.Values.backup).existingSecret }}
        - {name: primacy-backup, mountPath: /etc/primacy-backup}
        {{- end }}
        {{- if (.Values.pooler).enabled }}
        - {name: primacy-pooler, mountPath: /etc/primacy-pooler}
        {{- end }}
        {{- include "primacy.volumeMounts" . | nindent 8 }}
  volumes:
    - {name: sockets, emptyDir: {}}
    - {name: temporary, emptyDir: {}}
    - {name: shared-memory, emptyDir: {medium: Memory, sizeLimit: {{ .Values.sharedMemory }}}}
    - name: primacy-application
      secret: {secretName: {{ include "primacy.passwordSecret" . }}, optional: true, defaultMode: 288, items: [{key: application, path: password}]}
    {{- with (.Values.backup).existingSecret }}
    - {name: primacy-backup, secret: {secretName: {{ quote . }}, defaultMode: 288}}
    {{- end }}
    {{- if (.Values.pooler).enabled }}
    # A missing key must not keep PostgreSQL from starting.
    - name: primacy-pooler
      secret: {secretName: {{ include "primacy.passwordSecret" . }}, optional: true, defaultMode: 288, items: [{key: pooler, path: key}]}
    {{- end }}
    {{- include "primacy.volumes" . | nindent 4 }}
{{- end }}

{{- define "primacy.memberHash" -}}
{{ include "primacy.member" . | fromYaml | toJson | sha256sum | trunc 16 }}
{{- end }}

{{/* A failed upgrade can leave a finished Job, so its repetition needs another name. Argo CD has only one revision. */}}
{{- define "primacy.updateJob" -}}
{{ printf "%s-update-%s" (trunc 47 .Release.Name) (cat (include "primacy.memberHash" .) .Chart.Version .Release.Revision | sha256sum | trunc 8) }}
{{- end }}
