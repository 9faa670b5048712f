apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: every-pattern
spec:
  bindings:
    - topic: { name: t }
    - topic: { name: t }
      subject: a
    - topic: { name: t }
      subject: "*"
    - topic: { name: t }
      subject: a.*.c.#
    - topic: { name: t }
      subject: "#.#.*"
    - topic: { name: t }
      subject: größe.in cm.日本
---
# 32 words, 255 bytes.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: longest-pattern
spec:
  bindings:
    - topic: { name: t }
      subject: 1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567.1234567
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: headers
spec:
  bindings:
    - topic: { name: t }
      match: Any
      headers:
        - name: present
        - name: empty
          value: ""
        - name: content-type
          value: application/json; charset=utf-8
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: as-many-as-can-be
spec:
  bindings:
    - topic: { name: t0 }
    - topic: { name: t1 }
    - topic: { name: t2 }
    - topic: { name: t3 }
    - topic: { name: t4 }
    - topic: { name: t5 }
    - topic: { name: t6 }
    - topic: { name: t7 }
    - topic: { name: t8 }
    - topic: { name: t9 }
    - topic: { name: t10 }
    - topic: { name: t11 }
    - topic: { name: t12 }
    - topic: { name: t13 }
    - topic: { name: t14 }
    - topic: { name: t15 }
    - topic: { name: t16 }
    - topic: { name: t17 }
    - topic: { name: t18 }
    - topic: { name: t19 }
    - topic: { name: t20 }
    - topic: { name: t21 }
    - topic: { name: t22 }
    - topic: { name: t23 }
    - topic: { name: t24 }
    - topic: { name: t25 }
    - topic: { name: t26 }
    - topic: { name: t27 }
    - topic: { name: t28 }
    - topic: { name: t29 }
    - topic: { name: t30 }
    - topic: { name: t31 }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: empty-lists
spec:
  bindings: []
---
# Merge keys are YAML 1.1, too.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: anchors
spec:
  bindings:
    - &first
      topic: { name: t }
    - <<: *first
      subject: b
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: names-of-clients
spec:
  bindings:
    - topic: { name: a.b }
    - topic: { name: Shop/Orders }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: starts
spec:
  bindings:
    - topic: { name: t0 }
      start: Earliest
    - topic: { name: t1 }
      start: Now
    - topic: { name: t2 }
      start: 2026-12-21T09:00:00Z
    - topic: { name: t3 }
      start: "2026-12-21T09:00:00.5+01:00"
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: subscriber
spec:
  bindings:
    - topic: { name: orders, namespace: shop }
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: shared
spec:
  subscriberNamespaces: [billing, "*"]
  bindings:
    - topic: { name: amq.topic }
      subject: order.#
