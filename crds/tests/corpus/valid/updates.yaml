apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: in-windows
spec:
  reconcile: DryRun
  replaceNodes: [0123456789abcdef]
  replaceLostAfter: 15m
  recover: { from: in-windows-0, confirm: 0123456789abcdef }
  update:
    strategy: OnDelete
    windows:
      - { schedule: "0 2 * * 6", duration: 3h }
      - { schedule: "*/30 9-17,22 1,15 JAN-MAR MON-FRI", duration: 10m, timeZone: America/Argentina/Salta }
      - { schedule: "59 23 31 12 0", duration: 168h, timeZone: Etc/GMT+1 }
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: restored
spec:
  recover: { confirm: fedcba9876543210 }
