# Read by the chart above, as the condition of this one.
enabled: true
# Whether an admission policy refuses definitions of an older version.
refuseOlder: true
# Whether admission policies refuse a BrokerBackup or ClusterLink whose author may not read the Secrets that it uses.
checkBackupAuthors: true
