-- Returns the replication id, the results of `read_process`, `used_memory`, `maxmemory` and the clock of a primary that can store shared
-- channels. `maxmemory` is 0 if the primary has no limit. ARGV[1] says whether the relay expects a cluster.
-- With ARGV[2], it also returns the policy by which the primary evicts keys, and the commands that the user may not run on the key
-- ARGV[3]: those that histories need, and those of further features. Each is empty if there are none.
local process, is_trusted = read_process()
local memory = redis.call('INFO', 'memory')
local used_memory = tonumber(string.match(memory, '\nused_memory:(%d+)') or '0')
local max_memory = tonumber(string.match(memory, '\nmaxmemory:(%d+)') or '0')
local millis = redis.acl_check_cmd('TIME') and read_clock() or 0
if ARGV[2] == '0' then
  return {replication_id, process, is_trusted and 1 or 0, used_memory, max_memory, millis}
end
if ARGV[1] == '0' and string.find(redis.call('INFO', 'cluster'), 'cluster_enabled:1', 1, true) then
  return redis.error_reply('WRS the server is part of a Redis Cluster, so the user needs CLUSTER SLOTS')
end
local policy = max_memory > 0 and string.match(memory, 'maxmemory_policy:([%w-]+)')

local key = ARGV[3]
local calls = {
  {'TIME'}, {'LINDEX', key, '0'}, {'LLEN', key}, {'LRANGE', key, '0', '0'}, {'LSET', key, '0', ''}, {'LTRIM', key, '0', '0'},
  {'RPUSH', key, ''}, {'PEXPIRE', key, '1'}, {'GET', key}, {'SET', key, ''}, {'HGET', key, ''}, {'HSET', key, '', ''},
  {'HDEL', key, ''}, {'HLEN', key}, {'HRANDFIELD', key}, {'HSCAN', key, '0'}, {'SPUBLISH', key, ''}, {'SSUBSCRIBE', key},
  {'SUNSUBSCRIBE', key}, {'UNSUBSCRIBE'}, ARGV[1] == '1' and {'ASKING'} or nil,
}
local further_calls = {
  {'HSETNX', key, '', ''}, {'HGETALL', key}, {'UNLINK', key}, {'ZADD', key, '0', ''}, {'ZRANGE', key, '0', '0'}, {'ZREM', key, ''},
  {'ZREMRANGEBYLEX', key, '-', '+'}, {'RENAME', key, key}, {'SCAN', '0'},
}
local function denied(list)
  local names = {}
  for _, call in ipairs(list) do
    local is_known, is_allowed = pcall(redis.acl_check_cmd, unpack(call))
    if not (is_known and is_allowed) then
      names[#names + 1] = call[1]
    end
  end
  return table.concat(names, ', ')
end
return {replication_id, process, is_trusted and 1 or 0, used_memory, max_memory, millis, policy ~= 'noeviction' and policy or '', denied(calls), denied(further_calls)}
