# error: spec.bindings[0].topic
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - subject: a
---
# error: spec.bindings[0].topic.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: {}
---
# error: spec.bindings[1].topic.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
    - topic: { name: "a\tb" }
---
# error: spec.bindings[0].subject
# An empty word.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: a..b
---
# error: spec.bindings[0].subject
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: .a
---
# error: spec.bindings[0].subject
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: a.
---
# error: spec.bindings[0].subject
# A wildcard is a word of its own.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: a.b*
---
# error: spec.bindings[0].subject
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: "**"
---
# error: spec.bindings[0].subject
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: a.#b
---
# error: spec.bindings[0].subject
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: ""
---
# error: spec.bindings[0].subject
# 33 words.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a
---
# error: spec.bindings[0].subject
# 128 characters, 256 bytes.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: ääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääääää
---
# error: spec.bindings[0].subject
# 256 characters.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      subject: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
---
# error: spec.bindings[0].match
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      match: Some
---
# error: spec.bindings[0].headers[0].name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      headers:
        - value: a
---
# error: spec.bindings[0].headers[0].name
# error: spec.bindings[0].headers[1].name
# Nothing, and 130 bytes.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      headers:
        - name: ""
        - name: üüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüü
---
# error: spec.bindings[0].headers[0].value
# Values are texts.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      headers:
        - name: a
          value: 1
---
# error: spec.bindings[0].headers[0].value
# A bool in YAML 1.1.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      headers:
        - name: a
          value: on
---
# error: spec.bindings[0].headers
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      headers:
        - name: h0
        - name: h1
        - name: h2
        - name: h3
        - name: h4
        - name: h5
        - name: h6
        - name: h7
        - name: h8
        - name: h9
        - name: h10
        - name: h11
        - name: h12
        - name: h13
        - name: h14
        - name: h15
        - name: h16
---
# error: spec.bindings
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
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
    - topic: { name: t32 }
---
# error: spec.bindings[0].start
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      start: now
---
# error: spec.bindings[0].start
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      start: 2026-02-30T09:00:00Z
---
# error: spec.bindings[0].start
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t }
      start: 1969-12-31T23:59:59Z
---
# error: spec.bindings[0].topic.namespace
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t, namespace: Shop }
---
# error: spec.subscriberNamespaces[0]
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  subscriberNamespaces: [team-*]
---
# error: spec.storage
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  storage: None
  subscriberNamespaces: [billing]
