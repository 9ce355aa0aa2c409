# A patch for the StatefulSet: its pods keep their volumes and variables, but run no node.
# docs/guides/operations/docker-and-kubernetes.md uses it to restore a backup.
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: node
          command: [sleep, infinity]
          args: null
          livenessProbe: null
          readinessProbe: null
