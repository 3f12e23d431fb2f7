{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" .Release.Name) }}
{{- fail "the release's name must begin with a letter, and have at most 52 lowercase letters, digits and hyphens" }}
{{- end }}
{{- $repository := required "set image.repository to an image that you have built from agent/packaging/Containerfile" .Values.image.repository }}
{{- $tag := .Values.image.tag | default .Chart.AppVersion }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-pods
  # An election needs several members, so none may wait for another to become ready.
  podManagementPolicy: Parallel
  # A restarted standby becomes synchronous again before an update stops the next member.
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "primacy.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "primacy.selector" . | nindent 8 }}
      annotations:
        # In a shared ConfigMap, a mistake would also reach the pods that an update has not replaced yet.
        primacy/configuration: | {{- include "primacy.configuration" . | nindent 10 }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ .Release.Name | quote }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      priorityClassName: {{ .Values.priorityClassName | quote }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" (include "primacy.selector" . | fromYaml)) }}
      affinity:
        podAntiAffinity:
          {{- if .Values.antiAffinity.required }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      containers:
        - name: primacy
          image: {{ printf "%s:%s" $repository (kindIs "float64" $tag | ternary (int64 $tag) $tag | toString) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if .Values.stopAgents }}
          command: [sh, -c, "trap exit TERM; while sleep 1; do :; done"]
          {{- else }}
          # The agent must be PID 1; see docs/concepts/fencing.md.
          command: [primacy, agent, /etc/primacy/primacy.yml]
          readinessProbe:
            httpGet: {path: /readiness, port: rest, scheme: HTTPS}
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
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: postgresql, containerPort: 5432}
            - {name: rest, containerPort: 8008}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/primacy}
            - {name: settings, mountPath: /etc/primacy}
            - {name: tls, mountPath: /etc/primacy-tls}
            - {name: sockets, mountPath: /var/run/postgresql}
            - {name: temporary, mountPath: /tmp}
            - {name: shared-memory, mountPath: /dev/shm}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: settings
          downwardAPI:
            items:
              - {path: primacy.yml, fieldRef: {fieldPath: "metadata.annotations['primacy/configuration']"}}
        - name: tls
          secret:
            secretName: {{ .Values.tls.existingSecret | default (printf "%s-tls" .Release.Name) | quote }}
            # Mode 0440. PostgreSQL refuses a key that others can read.
            defaultMode: 288
        - {name: sockets, emptyDir: {}}
        - {name: temporary, emptyDir: {}}
        - {name: shared-memory, emptyDir: {medium: Memory, sizeLimit: {{ .Values.sharedMemory }}}}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
