# Teaches Argo CD the health of Millrace's resources:
#   kubectl patch configmap argocd-cm -n argocd --patch-file health.yaml
data:
  resource.customizations.health.millrace.dev_BrokerCluster: &script |
    local status = obj.status or {}
    local found = {}
    for _, condition in ipairs(status.conditions or {}) do
      found[condition.type] = condition
    end
    local function holds(condition)
      return condition ~= nil and condition.status == "True"
    end
    local function health(word, condition)
      return { status = word, message = condition.reason .. ": " .. condition.message }
    end

    if found.Ready == nil or status.observedGeneration ~= obj.metadata.generation then
      return { status = "Progressing", message = "waiting for the operator" }
    elseif holds(found.Stalled) then
      return health("Degraded", found.Stalled)
    elseif holds(found.Reconciling) then
      return health("Progressing", found.Reconciling)
    elseif found.Ready.reason == "Hibernated" then
      -- With any other health, the sync would never end, and the commit that wakes the cluster never be applied.
      return health("Healthy", found.Ready)
    elseif not holds(found.Ready) then
      return health("Progressing", found.Ready)
    elseif found.Stable ~= nil and not holds(found.Stable) then
      -- A pause or a window must not hold up later sync waves.
      return health("Healthy", found.Stable)
    end
    return health("Healthy", found.Ready)
  resource.customizations.health.millrace.dev_BrokerBackup: *script
  resource.customizations.health.millrace.dev_ClusterLink: *script
  resource.customizations.health.millrace.dev_Queue: *script
  resource.customizations.health.millrace.dev_QueuePolicy: *script
  resource.customizations.health.millrace.dev_Topic: *script
