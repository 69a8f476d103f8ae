-- Refuses to run on a replica, and reads the replication id. Every script that writes starts with this file, because a replica
-- with `replica-read-only no` accepts writes, and later drops them. The other values here are read at most once per call.
-- Frequent calls in all scripts pass constant numbers as strings, because Redis formats a Lua number as a float, which is slow.
local replication = redis.pcall('INFO', 'replication')
local id_at = type(replication) == 'string' and string.find(replication, 'master_replid:', 1, true)
local replication_id = id_at and string.match(replication, '^master_replid:(%x+)', id_at)
if not replication_id then
  return redis.error_reply('WRS scripts cannot read master_replid from INFO replication, so a failover would go unnoticed')
elseif string.find(replication, 'role:slave', 1, true) then
  return redis.error_reply('READONLY the server is a replica')
end

-- The time in milliseconds.
local clock
local function read_clock()
  if not clock then
    local time = redis.call('TIME')
    clock = time[1] * 1000 + math.floor(time[2] / 1000)
  end
  return clock
end

-- Returns an id that stays the same while this process runs and receives nothing from another primary, or UNKNOWN_PROCESS. Also returns
-- false if the replication id stems from a promotion. That guards against a service with a constant `run_id`, and against
-- `CONFIG RESETSTAT` after a failover and a failback.
local process_id, is_unpromoted
local function read_process()
  if not process_id then
    local UNKNOWN_PROCESS = '000000000000'
    local info = redis.pcall('INFO', 'server', 'stats')
    local run_id = type(info) == 'string' and string.match(info, '\nrun_id:(%x+)')
    local received = run_id and string.match(info, '\ntotal_net_repl_input_bytes:(%d+)')
    process_id = received and string.sub(redis.sha1hex(run_id .. ' ' .. received), 1, #UNKNOWN_PROCESS) or UNKNOWN_PROCESS
    is_unpromoted = received and string.find(replication, 'master_replid2:0+%s') and true or false
  end
  return process_id, is_unpromoted
end
