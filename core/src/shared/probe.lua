-- Returns the replication id of a primary that can store shared channels.
local replication_id = read_replication_id()
if not replication_id then
  return redis.error_reply(NO_REPLICATION_ID)
end
if string.find(redis.call('INFO', 'cluster'), 'cluster_enabled:1', 1, true) then
  return redis.error_reply('WRS Redis Cluster is not supported')
end
return replication_id
