# Objects for messages with markup. One queue has markup in its name and in a binding.
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events, namespace: shop}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: samples, namespace: shop}
spec:
  limits: {maxMessageBytes: 4Mi}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: rejects, namespace: shop}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: odd, namespace: shop}
spec:
  name: &markup >-
    queue'"></text></svg><img src=x onerror=alert(1) class=planted>&amp;
  bindings: [{topic: {name: events}, subject: *markup}]
