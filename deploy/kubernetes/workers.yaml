# Workers for actors. To apply them, list this file in kustomization.yaml, and name your classes in `args`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: liferaft-worker
spec:
  replicas: 2
  # A worker has no port for a probe. An update stops an old worker only when a new one has run for this long,
  # so an image that fails at its start replaces none. Raise it if your modules take longer to import.
  minReadySeconds: 30
  strategy:
    rollingUpdate: { maxUnavailable: 0 }
  selector:
    matchLabels: { app.kubernetes.io/name: liferaft-worker }
  template:
    metadata:
      labels: { app.kubernetes.io/name: liferaft-worker }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A stopping worker finishes its running methods. Allow for the longest one.
      terminationGracePeriodSeconds: 60
      securityContext: { runAsNonRoot: true, fsGroup: 10001, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: worker
          image: application # kustomization.yaml has the full name
          args: [worker, "shop:Cart"]
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: DOMAIN, value: "liferaft.$(NAMESPACE).svc" }
            - name: LIFERAFT_ADDRESS
              value: liferaft-0.$(DOMAIN):7400,liferaft-1.$(DOMAIN):7400,liferaft-2.$(DOMAIN):7400
            - { name: LIFERAFT_TLS_CERTIFICATE, value: /etc/liferaft/worker.crt }
            - { name: LIFERAFT_TLS_KEY, value: /etc/liferaft/worker.key }
            - { name: LIFERAFT_TLS_AUTHORITY, value: /etc/liferaft/authority.crt }
          resources:
            requests: { cpu: 100m, memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secrets, mountPath: /etc/liferaft, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: liferaft-worker, defaultMode: 288 } # 0440
