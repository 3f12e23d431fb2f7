apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations:
    primacy/template-hash: {{ include "primacy.memberHash" . | quote }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-pods
  # An election needs several members, so none may wait for another to become ready.
  podManagementPolicy: Parallel
  # A restarted standby becomes synchronous again before an update stops the next member.
  minReadySeconds: 5
  {{- if has .Values.updateStrategy (list "OnDelete" "StandbysFirst") }}
  updateStrategy: {type: OnDelete}
  {{- else }}
  # Server-side apply can later remove only a field that it has set.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  {{- end }}
  selector:
    matchLabels: {{- include "primacy.selector" . | nindent 6 }}
  template: {{- include "primacy.member" . | nindent 4 }}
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
