-- Returns the replication id of a primary that can store shared channels. ARGV[1] says whether the relay expects a cluster.
-- With ARGV[2], it also returns the policy by which the primary evicts keys, if it does.
local replication_id = read_replication_id()
if not replication_id then
  return redis.error_reply(NO_REPLICATION_ID)
end
if ARGV[2] == '0' then
  return {replication_id}
end
if ARGV[1] == '0' and string.find(redis.call('INFO', 'cluster'), 'cluster_enabled:1', 1, true) then
  return redis.error_reply('WRS the server is part of a Redis Cluster, so the user needs CLUSTER SLOTS')
end
local memory = redis.call('INFO', 'memory')
local policy = string.match(memory, '\nmaxmemory:[1-9]') and string.match(memory, 'maxmemory_policy:([%w-]+)')
return {replication_id, policy ~= 'noeviction' and policy or nil}
