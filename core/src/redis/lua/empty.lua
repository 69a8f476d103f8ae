-- Creates histories without a message, in scripts that must also run on a primary that is full or refuses writes.
local EMPTY_EXPIRY, EMPTY_MEMORY_SHARE = 600000, 0.75
local REFUSALS = {OOM = true, NOREPLICAS = true, MISCONF = true}

-- Returns false if the primary refuses the write. The script continues without it.
local function try_write(...)
  local reply = redis.pcall(...)
  local failure = type(reply) == 'table' and reply.err
  if failure and not REFUSALS[string.match(failure, '^%u*')] then
    error(reply)
  end
  return not failure
end

-- Readers must leave memory for publishers.
local function has_room_for_empty()
  local memory = redis.call('INFO', 'memory')
  local used, limit = string.match(memory, '\nused_memory:(%d+)'), string.match(memory, '\nmaxmemory:([1-9]%d*)')
  return not (used and limit) or tonumber(used) < tonumber(limit) * EMPTY_MEMORY_SHARE
end

-- Returns whether the history was created.
local function create_empty()
  if not (has_room_for_empty() and try_write('RPUSH', key, header())) then
    return false
  end
  redis.call('PEXPIRE', key, EMPTY_EXPIRY)
  return true
end
