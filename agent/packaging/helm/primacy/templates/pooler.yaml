{{- if (.Values.pooler).enabled }}
{{- $pooler := .Values.pooler }}
{{- $name := printf "%s-pooler" .Release.Name }}
{{- $selector := include "primacy.poolerSelector" . | fromYaml }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ .Release.Name }}-primacy], verbs: [get, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations: {{- ($pooler.service).annotations | default dict | toYaml | nindent 4 }}
spec:
  type: {{ ($pooler.service).type | default "ClusterIP" }}
  selector: {{- toYaml $selector | nindent 4 }}
  ports:
    - {name: postgresql, port: 5432, targetPort: pooler}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # A pooler that has not reached a leader yet must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
spec:
  replicas: {{ dig "replicas" 2 $pooler }}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  # A change of this template disconnects the clients, so it has as few of the members' values as possible.
  template:
    metadata:
      labels: {{- merge (dict) $selector ($pooler.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        primacy/configuration: | {{- include "primacy.poolerConfiguration" . | nindent 10 }}
        {{- with $pooler.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- include "primacy.podSettings" . | nindent 6 }}
      {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" $selector) }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{ toJson . }}
        {{- end }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
      containers:
        - name: pooler
          {{- include "primacy.image" (dict "root" . "tag" ($pooler.image).tag) | nindent 10 }}
          {{- include "primacy.containerSecurity" . | nindent 10 }}
          command: [primacy, proxy, /etc/primacy/proxy.yml]
          env:
            - {name: RUNTIME_DIRECTORY, value: /run/primacy-pooler}
          ports:
            - {name: pooler, containerPort: 6432}
            - {name: http, containerPort: 8009}
          readinessProbe:
            httpGet: {path: /pooler, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # New connections arrive until each kube-proxy has removed the pod from the Service.
            preStop: {exec: {command: [sleep, "5"]}}
          resources: {{- dig "resources" (dict "requests" (dict "cpu" "100m" "memory" "64Mi")) $pooler | toYaml | nindent 12 }}
          volumeMounts:
            - {name: settings, mountPath: /etc/primacy}
            - {name: authority, mountPath: /etc/primacy-tls}
            - {name: key, mountPath: /etc/primacy-pooler}
            - {name: tls, mountPath: /etc/primacy-pooler-tls}
            - {name: runtime, mountPath: /run/primacy-pooler}
      volumes:
        - name: settings
          downwardAPI:
            items:
              - {path: proxy.yml, fieldRef: {fieldPath: "metadata.annotations['primacy/configuration']"}}
        - name: authority
          secret: {secretName: {{ include "primacy.tlsSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}
        - name: key
          secret: {secretName: {{ include "primacy.passwordSecret" . }}, defaultMode: 288, items: [{key: pooler, path: key}]}
        - name: tls
          secret: {secretName: {{ include "primacy.poolerExistingTlsSecret" . | default (printf "%s-tls" $name) | quote }}, defaultMode: 288}
        # PgBouncer's files contain the roles' verifiers.
        - {name: runtime, emptyDir: {medium: Memory}}
{{- end }}
