-- Reads the replication id, and refuses to run on a replica.
-- Frequent calls in all scripts pass constant numbers as strings, because Redis formats a Lua number as a float, which is slow.
local replication = redis.pcall('INFO', 'replication')
local id_at = type(replication) == 'string' and string.find(replication, 'master_replid:', 1, true)
local replication_id = id_at and string.match(replication, '^master_replid:(%x+)', id_at)
if not replication_id then
  return redis.error_reply('WRS scripts cannot read master_replid from INFO replication, so a failover would go unnoticed')
end
if string.find(replication, 'role:slave', 1, true) then
  return redis.error_reply('READONLY the server is a replica')
end

-- The time in milliseconds. It is read once per call.
local clock
local function read_clock()
  if not clock then
    local time = redis.call('TIME')
    clock = time[1] * 1000 + math.floor(time[2] / 1000)
  end
  return clock
end
